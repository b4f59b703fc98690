//! Every verdict, from copies made as replicas make them.

use bytes::Bytes;
use coterie_base::{Actor, Stamp};
use coterie_protocol::model::{Content, Record, Sibling, VersionVector};

use super::*;
use crate::explain::held::HeldRecord;

fn put(record: &Record, stamp: u64) -> Record {
    let content = Content::Value(Bytes::new());
    write(record, record.seen(), stamp, content)
}

fn write(record: &Record, context: &VersionVector, stamp: u64, content: Content) -> Record {
    let dot = Dot::new(Actor(stamp % 3), Stamp(stamp));
    record.write(context, Sibling { dot, content, expiry: None, request: None })
}

fn held(writes: &Record) -> Held {
    let (writes, hash) = (writes.clone(), format!("{:?}", writes.encode()));
    Held::Record(Box::new(HeldRecord { writes, hash, siblings: vec![], in_conflict: false }))
}

fn replica(name: &str, held: Held) -> Replica {
    Replica { name: name.to_owned(), own: Ok(Holding { held, rebuilding: false }) }
}

fn unknown(name: &str) -> Replica {
    Replica { name: name.to_owned(), own: Err("no answer".to_owned()) }
}

fn hint(holder: &str, target: &str, held: Held) -> Elsewhere {
    Elsewhere { holder: holder.to_owned(), target: Some(target.to_owned()), held }
}

fn findings(replicas: [Replica; 3], elsewhere: Vec<Elsewhere>) -> Findings {
    Findings { homes: replicas.into(), elsewhere, silent: vec![] }
}

fn whole(record: &Record) -> [Replica; 3] {
    ["a", "b", "c"].map(|name| replica(name, held(record)))
}

#[test]
fn replicas_that_hold_the_same_agree() {
    let verdict = judge(&findings(whole(&put(&Record::default(), 1)), vec![]));
    assert_eq!(verdict.sentence, "all 3 replicas agree");
    assert!(verdict.agree && !verdict.nobody);
}

#[test]
fn replicas_agree_although_only_some_have_freed_a_value() {
    let copy = |(value_bytes, hash): (u64, &str)| {
        let writes = put(&Record::default(), 1);
        let (dot, kind) = (writes.siblings()[0].dot, "expired");
        let (hidden, written_ms, expires_ms, request_id) = (false, 0, Some(1), None);
        let it = Described { dot, kind, hidden, value_bytes, written_ms, expires_ms, request_id };
        let record =
            HeldRecord { writes, hash: hash.into(), siblings: vec![it], in_conflict: false };
        replica(hash, Held::Record(record.into()))
    };
    let agree = |copies: [_; 3]| judge(&findings(copies.map(copy), vec![])).agree;
    assert!(agree([(0, "a"), (0, "a"), (99, "b")]));
    assert!(!agree([(0, "a"), (0, "c"), (99, "b")]));
}

#[test]
fn nothing_is_claimed_about_a_key_if_no_replica_responded() {
    let verdict = judge(&findings(["a", "b", "c"].map(unknown), vec![]));
    assert!(verdict.sentence.starts_with("no replica responded"), "{}", verdict.sentence);
    assert!(!verdict.sentence.contains("has the key") && !verdict.nobody && !verdict.agree);
}

#[test]
fn a_deleted_key_is_told_from_one_that_never_was() {
    let first = put(&Record::default(), 1);
    let deleted = write(&first, first.seen(), 2, Content::Tombstone);
    let verdict = judge(&findings(whole(&deleted), vec![]));
    assert_eq!(verdict.sentence, "all 3 replicas agree; the key is deleted");
    assert!(verdict.agree && !verdict.nobody);
    let none = ["a", "b", "c"].map(|name| replica(name, Held::Nothing));
    let verdict = judge(&findings(none, vec![]));
    assert!(verdict.agree && verdict.nobody && verdict.sentence.contains("no record"));
}

#[test]
fn a_replica_that_lacks_a_write_is_stale_and_whoever_keeps_it_is_named() {
    let old = put(&Record::default(), 1);
    let new = put(&old, 2);
    let mut found = findings(whole(&new), vec![hint("b", "c", held(&new))]);
    found.homes[2] = replica("c", held(&old));
    let verdict = judge(&found);
    assert_eq!(verdict.sentence, "c is stale: it is missing 1 write; b holds a hint for it");
    assert!(!verdict.agree);
    let CopyState::Stale { lacks, superseded } = &verdict.states[2] else { panic!("{verdict:?}") };
    assert_eq!((lacks.len(), superseded.len()), (1, 1));
    assert_eq!(verdict.states[..2], [CopyState::Current, CopyState::Current]);
    found.homes[2] = replica("c", Held::Nothing);
    assert!(judge(&found).sentence.starts_with("c is stale: it is missing 1 write"));
}

#[test]
fn a_write_that_only_a_hint_holds_makes_every_replica_stale() {
    let old = put(&Record::default(), 1);
    let kept = hint("d", "a", held(&put(&old, 2)));
    let verdict = judge(&findings(whole(&old), vec![kept]));
    assert!(
        verdict.states.iter().all(|state| matches!(state, CopyState::Stale { .. })),
        "{verdict:?}"
    );
}

#[test]
fn concurrent_writes_that_each_replica_knows_one_of_make_all_stale() {
    let empty = Record::default();
    let [left, right] = [1, 2].map(|stamp| put(&empty, stamp));
    let mut found = findings(whole(&left), vec![]);
    found.homes[1] = replica("b", held(&right));
    let verdict = judge(&found);
    assert!(verdict.sentence.contains("a is stale: it is missing 1 write"), "{verdict:?}");
    assert!(verdict.sentence.contains("b is stale: it is missing 1 write"), "{verdict:?}");
}

#[test]
fn a_replica_that_still_shows_what_was_superseded_is_stale() {
    let (one, two) = (put(&Record::default(), 1), put(&Record::default(), 2));
    let both = one.merge(&two);
    // Seen by all, and dropped by some: as if a merge had been done with what superseded it.
    let seen = both.seen().clone();
    let winner = vec![both.siblings()[1].clone()];
    let after = Record::from_parts(seen, winner).unwrap();
    let mut found = findings(whole(&after), vec![]);
    found.homes[0] = replica("a", held(&both));
    let verdict = judge(&found);
    assert_eq!(verdict.sentence, "a is stale: it still has 1 superseded write");
}

#[test]
fn who_cannot_be_asked_is_unknown_even_if_all_others_agree() {
    let record = put(&Record::default(), 1);
    let mut found = findings(whole(&record), vec![hint("a", "c", held(&record))]);
    found.homes[2] = unknown("c");
    let verdict = judge(&found);
    assert_eq!(verdict.sentence, "c did not respond; a holds a hint for it");
    assert!(!verdict.agree && !verdict.nobody);
    let none = [replica("a", Held::Nothing), replica("b", Held::Nothing), unknown("c")];
    let verdict = judge(&findings(none, vec![]));
    assert!(!verdict.agree && !verdict.nobody, "{verdict:?}");
    assert!(verdict.sentence.starts_with("no node that responded has the key; c did not respond"));
}

#[test]
fn a_fallback_that_cannot_be_asked_is_told_and_keeps_a_key_from_being_nobodys() {
    let mut found = findings(["a", "b", "c"].map(|name| replica(name, Held::Nothing)), vec![]);
    found.silent = vec!["d".to_owned()];
    let verdict = judge(&found);
    assert!(!verdict.nobody && verdict.sentence.contains("d did not respond"), "{verdict:?}");
}

#[test]
fn damage_rebuilding_and_other_bytes_are_never_agreement() {
    let record = put(&Record::default(), 1);
    let mut found = findings(whole(&record), vec![]);
    found.homes[1] = replica("b", Held::Damaged);
    let verdict = judge(&found);
    assert!(!verdict.agree && verdict.sentence.contains("b's copy is corrupt"), "{verdict:?}");

    let mut found = findings(whole(&record), vec![]);
    found.homes[1].own.as_mut().unwrap().rebuilding = true;
    let verdict = judge(&found);
    assert!(!verdict.agree && verdict.sentence.contains("b is being rebuilt"), "{verdict:?}");

    let mut found = findings(whole(&record), vec![]);
    let Ok(Holding { held: Held::Record(other), .. }) = &mut found.homes[1].own else { panic!() };
    other.hash = "another".to_owned();
    let verdict = judge(&found);
    assert!(!verdict.agree && verdict.sentence.contains("b stores different data"), "{verdict:?}");

    let found = findings(whole(&record), vec![hint("a", "c", Held::Damaged)]);
    assert!(judge(&found).sentence.contains("a's hint for c is corrupt"));
}
