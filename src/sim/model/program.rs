//! The one program that simulated clients run: it adds one to a counter, and outputs the sum.

use bytes::Bytes;

use crate::protocol::register::{Interpreter, Operation, Program, Step, Value, integer};

pub(crate) const INTERPRETER: Interpreter = Interpreter(|_, state, _| {
    let zero = Value { kind: Value::PLAIN, bytes: "0".into(), expiry: None, margin_ms: 0 };
    let old = state.value.clone().unwrap_or(zero);
    let sum = integer(&old.bytes).expect("simulated clients store only integers") + 1;
    let bytes = Bytes::from(sum.to_string());
    (Step::Store(Some(Value { bytes: bytes.clone(), ..old })), bytes)
});

pub(crate) fn increment() -> Operation {
    Operation::Run(Program { code: Bytes::new(), writes: true })
}
