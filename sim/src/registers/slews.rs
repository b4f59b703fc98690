//! Registers on clocks that time synchronization slews.

use coterie_base::clock_rate::SLEW_PPM_MAX;
use coterie_protocol::model::register::RegisterError;
use coterie_protocol::step::Tuning;

use super::script::{A, B, C, D, E, F, Kind, Script, add, get};
use crate::model::clock::{SECOND, Time};

const MS: Time = 1_000;
/// The slews of the proposer A and of the coordinator B.
const SLEWS: [(i64, i64); 3] =
    [(0, 0), (-SLEW_PPM_MAX, SLEW_PPM_MAX), (SLEW_PPM_MAX, -SLEW_PPM_MAX)];

/// A cluster in which B has just read A's clock.
fn slewed(control: bool, delay: Time, (proposer, coordinator): (i64, i64)) -> Script {
    let mut s = Script::apart(delay, control, Tuning::default(), None);
    s.answer(B, add());
    s.world.slew(A, proposer);
    s.world.slew(B, coordinator);
    s
}

/// How long a call took, in true time.
fn duration(s: &Script, call: usize) -> Time {
    let call = &s.world.history.registers[call];
    call.end.as_ref().unwrap().0 - call.begin
}

#[test]
fn a_failed_write_never_starts_after_a_read_whatever_its_deadline_and_the_age_of_its_session() {
    for slews in SLEWS {
        for timeout in [100 * MS, 400 * MS, 2 * SECOND, 5 * SECOND] {
            for idle_ms in [0, 300, 1_500, 8_000, 16_000, 50_000] {
                let mut s = slewed(false, 0, slews);
                s.run(idle_ms);
                s.timeout = timeout;
                s.hold(|from, to, kind| (from, to, kind) == (B, A, Kind::Data));
                let call = s.send(B, add());
                s.result(call);
                assert!(duration(&s, call) < timeout * 9 / 8, "the reply is late");
                // A read that begins at the instant of the reply would count as concurrent.
                s.run(1);
                s.answer(A, get());
                s.release();
                s.answer(A, get());
                assert_eq!(s.violation(), None, "{slews:?}, {timeout} µs, after {idle_ms} ms");
            }
        }
    }
}

#[test]
fn slews_fail_no_request() {
    for slews in SLEWS {
        for timeout in [400 * MS, 5 * SECOND] {
            let mut s = slewed(true, 0, slews);
            s.timeout = timeout;
            for idle_ms in [10, 100, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 25_000] {
                for operation in [add(), get()] {
                    s.run(idle_ms);
                    let result = s.ask(B, operation);
                    assert!(result.is_ok(), "{slews:?}, {timeout} µs, {idle_ms} ms: {result:?}");
                }
            }
        }
    }
}

#[test]
fn steady_writes_with_a_short_deadline_never_wait_for_a_session() {
    for slews in [(0, 0), (0, SLEW_PPM_MAX), (0, -SLEW_PPM_MAX)] {
        let mut s = slewed(true, 20 * MS, slews);
        s.timeout = 400 * MS;
        for _ in 0..100 {
            let call = s.send(B, add());
            assert!(s.result(call).unwrap().is_ok());
            // One round trip to the proposer, and one from there.
            assert!(duration(&s, call) < 110 * MS, "{slews:?}: {} µs", duration(&s, call));
            s.run(100);
        }
    }
}

#[test]
fn under_steady_traffic_a_write_to_a_dead_proposer_ends_long_before_its_deadline() {
    // With the script's six nodes, a reading is up to 1.5 s old.
    let mut s = Script::new(false, Tuning::default(), None);
    s.tell_view(&[A, B, C, D, E, F]);
    for _ in 0..100 {
        s.run(100);
        s.answer(B, add());
    }
    s.hold(|_, to, _| to == A);
    let call = s.begin(B, add());
    s.cut(|from, _| from == A);
    assert_eq!(s.result(call), Some(Err(RegisterError::Unknown)));
    assert!(duration(&s, call) < 1_400 * MS, "{} µs", duration(&s, call));
}
