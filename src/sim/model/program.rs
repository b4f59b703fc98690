//! The programs that simulated clients run. One adds one to a counter, and outputs the sum. The other
//! runs the commands of a pipeline on one key.

use bytes::{BufMut as _, Bytes};

use crate::protocol::register::{
    Effort, Extras, Interpreter, Operation, Output, Program, State, Step, Value, Write, integer,
};

const SCRIPT: &str = "script";
/// Starts the code of a pipeline's commands. Each follows as its verb and its number.
const COMMANDS: u8 = 0;

/// What a command of a pipeline does. A write stores the command's number, and all return the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Get,
    Set,
    /// The program stops after it.
    SetAndStop,
    /// It runs outside the worker, and publishes a message.
    Script,
}

pub(crate) const VERBS: [Verb; 4] = [Verb::Get, Verb::Set, Verb::SetAndStop, Verb::Script];

pub(crate) const INTERPRETER: Interpreter = Interpreter(|code, state, _, effort| {
    if let Some(commands) = code.strip_prefix(&[COMMANDS]) {
        return run_commands(commands.as_chunks().0, state, effort);
    }
    if code == SCRIPT && effort == Effort::Inline {
        return None;
    }
    let zero = Value { kind: Value::PLAIN, bytes: "0".into(), expiry: None, margin_ms: 0 };
    let old = state.value.clone().unwrap_or(zero);
    let sum = integer(&old.bytes).expect("simulated clients store only integers") + 1;
    let bytes = Bytes::from(sum.to_string());
    Some(Output::new(Step::Store(Some(Value { bytes: bytes.clone(), ..old })), bytes))
});

pub(crate) fn increment() -> Operation {
    Operation::Run(Program { code: Bytes::new(), writes: true })
}

/// The same as a script, which runs outside the worker.
pub(crate) fn script() -> Operation {
    Operation::Run(Program { code: SCRIPT.into(), writes: true })
}

/// The operation for these commands and their numbers. A lone Get or Set needs no program.
pub(crate) fn commands(commands: &[(Verb, u32)]) -> Operation {
    match *commands {
        [(Verb::Get, _)] => Operation::Get,
        [(Verb::Set, number)] => {
            let value = Bytes::copy_from_slice(&number.to_le_bytes());
            Operation::Write(
                Write::Set { kind: Value::PLAIN, value, ttl_ms: None, keep_ttl: false },
                None,
            )
        }
        _ => {
            let mut code = vec![COMMANDS];
            for &(verb, number) in commands {
                code.put_u8(verb as u8);
                code.put_u32_le(number);
            }
            Operation::Run(Program {
                code: code.into(),
                writes: commands.iter().any(|it| it.0 != Verb::Get),
            })
        }
    }
}

fn run_commands(commands: &[[u8; 5]], state: &State, effort: Effort) -> Option<Output> {
    let mut value = state.value.as_ref().map_or(Bytes::from_static(&[0; 4]), |it| it.bytes.clone());
    let (mut step, mut output, mut extras) = (Step::Keep, Vec::new(), Extras::default());
    for (at, command) in commands.iter().enumerate() {
        let verb = VERBS[usize::from(command[0])];
        if verb != Verb::Get {
            value = Bytes::copy_from_slice(&command[1..]);
            step = Step::Store(Some(Value {
                kind: Value::PLAIN,
                bytes: value.clone(),
                expiry: None,
                margin_ms: 0,
            }));
        }
        output.put_slice(&value);
        match verb {
            Verb::Script if effort == Effort::Inline => return None,
            Verb::Script => extras.messages.push((Bytes::new(), value.clone())),
            Verb::SetAndStop if at + 1 < commands.len() => {
                extras.is_partial = true;
                break;
            }
            Verb::Get | Verb::Set | Verb::SetAndStop => {}
        }
    }
    let extras = (extras != Extras::default()).then(|| extras.into());
    Some(Output { step, bytes: output.into(), extras })
}
