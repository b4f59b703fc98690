//! The one program that simulated clients run: it adds one to a counter, and outputs the sum.

use bytes::Bytes;

use crate::protocol::register::{Effort, Interpreter, Operation, Program, Step, Value, integer};

const SCRIPT: &str = "script";

pub(crate) const INTERPRETER: Interpreter = Interpreter(|code, state, _, effort| {
    if code == SCRIPT && effort == Effort::Inline {
        return None;
    }
    let zero = Value { kind: Value::PLAIN, bytes: "0".into(), expiry: None, margin_ms: 0 };
    let old = state.value.clone().unwrap_or(zero);
    let sum = integer(&old.bytes).expect("simulated clients store only integers") + 1;
    let bytes = Bytes::from(sum.to_string());
    Some((Step::Store(Some(Value { bytes: bytes.clone(), ..old })), bytes))
});

pub(crate) fn increment() -> Operation {
    Operation::Run(Program { code: Bytes::new(), writes: true })
}

/// The same as a script, which runs outside the worker.
pub(crate) fn script() -> Operation {
    Operation::Run(Program { code: SCRIPT.into(), writes: true })
}
