//! The programs that simulated clients run. One adds one to a counter, and outputs the sum. Another
//! runs the commands of a pipeline on one key. The third is a transaction, which shows its counters and adds one to each.

use bytes::{BufMut as _, Bytes};
use coterie_protocol::broadcast::publish::Content;
use coterie_protocol::model::register::{
    Effort, Extras, Interpreter, Operation, Output, Program, RegisterState, Step, TransactionBody,
    Value, Write, integer,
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

pub(crate) const INTERPRETER: Interpreter = Interpreter {
    on_key: |code, state, _, effort| run_on_key(code, state, effort),
    on_keys: |code, _, states, _, effort| run_on_keys(code, states, effort),
};

fn run_on_key(code: &Bytes, state: &RegisterState, effort: Effort) -> Option<Output> {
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
}

fn run_on_keys(
    code: &Bytes,
    states: &[RegisterState],
    effort: Effort,
) -> Option<Output<Vec<Step>>> {
    if code.starts_with(&[COMMANDS]) {
        let Output { step, bytes, extras } = run_on_key(code, &states[0], effort)?;
        return Some(Output { step: vec![step], bytes, extras });
    }
    let steps = states.iter().map(|state| Some(run_on_key(code, state, effort)?.step));
    let show = |state: &RegisterState| {
        let value = state.value.as_ref().map_or(&[][..], |it| &it.bytes);
        format!("{} {}\n", state.version(), value.escape_ascii())
    };
    let shown: String = states.iter().map(show).collect();
    Some(Output::new(steps.collect::<Option<_>>()?, shown.into()))
}

/// The version and the value that a transaction has found in each register.
pub(crate) fn shown(output: &[u8]) -> Option<Vec<(u64, &str)>> {
    let lines = std::str::from_utf8(output).ok()?.lines().map(|line| line.split_once(' '));
    lines
        .map(|line| line.and_then(|(version, value)| Some((version.parse().ok()?, value))))
        .collect()
}

/// A transaction that shows its registers, and adds one to each if it `writes`.
pub(crate) fn on_keys(is_script: bool, writes: bool) -> TransactionBody {
    let code = if is_script { SCRIPT.into() } else { Bytes::new() };
    TransactionBody::Program(Program { code, writes })
}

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
        _ => Operation::Run(compile(commands)),
    }
}

/// The program for these commands and their numbers.
pub(crate) fn compile(commands: &[(Verb, u32)]) -> Program {
    let mut code = vec![COMMANDS];
    for &(verb, number) in commands {
        code.put_u8(verb as u8);
        code.put_u32_le(number);
    }
    Program { code: code.into(), writes: commands.iter().any(|it| it.0 != Verb::Get) }
}

fn run_commands(commands: &[[u8; 5]], state: &RegisterState, effort: Effort) -> Option<Output> {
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
            Verb::Script => extras.messages.push(Content {
                channel: Bytes::new(),
                payload: value.clone(),
                is_sharded: false,
            }),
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
