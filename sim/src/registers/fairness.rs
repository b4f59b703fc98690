//! Scripts that run outside the worker, and requests that exceed their allowance.

use coterie_base::ColdSort as _;
use coterie_protocol::allowance::Allowance;
use coterie_protocol::model::register::{Operation, RegisterError, Request, Write};
use coterie_protocol::step::Tuning;

use super::script::{A, B, Kind, Script, add, get, set};
use crate::DRAIN;
use crate::model::program;

/// A cluster in which A's script does not return, and the call of that script.
fn running_script() -> (Script, usize) {
    let mut s = Script::new(false, Tuning::default(), None);
    s.timeout *= 10;
    s.hold(|node, _, kind| node == A && kind == Kind::Job);
    let call = s.begin(B, program::script());
    (s, call)
}

#[test]
fn only_its_key_waits_for_a_script() {
    let (mut s, script) = running_script();
    let (behind, partition) = (s.begin(A, add()), s.place().partition);
    s.use_key(|key| key.partition(16) == partition);
    // This is longer than a round may take.
    s.run(4_000);
    assert!(!s.has_ended(script) && !s.has_ended(behind));
    s.release();
    let mut sums = [script, behind].map(|call| s.result(call).unwrap().unwrap().value);
    sums.cold_sort();
    assert_eq!((sums, s.violation()), (["2".into(), "3".into()], None));
}

#[test]
fn a_term_that_yields_during_a_script_leaves_it_to_the_next_proposer() {
    let (mut s, script) = running_script();
    s.feed(A, &DRAIN);
    assert_eq!(s.result(script).unwrap().unwrap().value, "2");
    s.release();
    assert_eq!((s.value(B, get()), s.violation()), ("2".into(), None));
}

#[test]
fn a_write_that_times_out_behind_a_script_never_runs() {
    let (mut s, script) = running_script();
    s.timeout /= 20;
    assert!(matches!(s.ask(A, add()), Err(RegisterError::NotStarted(_))));
    s.release();
    assert_eq!(s.result(script).unwrap().unwrap().value, "2");
    assert_eq!((s.value(A, get()), s.violation()), ("2".into(), None));
}

#[test]
fn a_script_that_does_not_return_in_time_has_a_known_outcome() {
    let (mut s, script) = running_script();
    s.hold(|_, _, kind| kind == Kind::Job);
    assert!(matches!(s.result(script), Some(Err(RegisterError::NotStarted(_)))));
    s.release();
    assert_eq!((s.value(A, get()), s.violation()), ("1".into(), None));
}

#[test]
fn only_requests_that_move_a_large_value_need_a_larger_allowance() {
    let mut s = Script::new(false, Tuning::default(), None);
    for (via, bytes) in [(A, 5_000), (B, 5_000), (B, 20_000)] {
        let version = s.answer(A, set("7".repeat(bytes).leak(), None)).version;
        for (operation, is_refused) in [
            (Operation::Watch { version, micros: 1_000 }, false),
            (Operation::Watch { version: 0, micros: 1_000 }, true),
            (get(), true),
            (Operation::Write(Write::Expire { ttl_ms: None }, None), true),
            (set("1", None), false),
        ] {
            let request =
                Request { allowance: Allowance(1024), ..Request::new(s.key.clone(), operation) };
            let call = s.world.call_register(via, request, s.timeout);
            s.result(call).unwrap().unwrap();
            let last = &s.world.history.registers[call].request;
            assert_eq!(last.allowance.check(bytes).is_ok(), is_refused, "{last:?}");
        }
    }
}
