//! The versions that a reader of several slots compares, for registers without a record.

use coterie_protocol::step::Tuning;

use super::script::{A, B, C, Script, add, delete};
use crate::model::clock::SECOND;
use crate::model::program::{Verb, commands};

fn version(s: &mut Script) -> u64 {
    s.answer(B, commands(&[(Verb::Get, 1), (Verb::Get, 2)])).version
}

#[test]
fn a_register_that_was_created_deleted_and_collected_does_not_look_unchanged() {
    let (collect_interval, collect_rest) = (2 * SECOND, 1_000);
    let tuning = Tuning { collect_interval, collect_rest, ..Tuning::default() };
    let mut s = Script::new(false, tuning, None);
    let neighbour = s.use_absent_key();
    let before = version(&mut s);
    let absent = std::mem::replace(&mut s.key, neighbour);
    s.answer(A, add());
    s.key = absent;
    assert_eq!(version(&mut s), before, "a write to another register changes nothing");

    s.answer(A, add());
    s.answer(A, delete());
    assert!(s.wait(|s| (A..=C).all(|node| s.stored(node).is_none())));
    assert!(version(&mut s) > before);
}
