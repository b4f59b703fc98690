//! Expired values lose their bytes while GC waits for a member. All settings are the defaults.

use coterie_base::{Dot, RequestId};
use coterie_protocol::model::{Consistency, Outcome, Put, Reason, Record};

use super::support::{values, write};
use crate::Scenario;

const VALUE: &str = "a value that is worth freeing";
/// The TTL, `clock.max_skew`, and time for a pass.
const FREED_MS: u64 = 66_000;

/// Sets a value with a TTL of a second, always under the same request ID.
fn set(s: &mut Scenario, key: &str, value: &'static str) -> Result<Dot, Reason> {
    let (value, request) = (Some(value.into()), Some(RequestId([1; 16])));
    let put = Put { value, ttl_ms: Some(1_000), request, ..Put::default() };
    match s.ask(0, write(key, put, Consistency::Quorum)) {
        Outcome::Written(receipt) => Ok(receipt.dot),
        Outcome::Failed(failure) => Err(failure.reason),
        Outcome::Read(_) => unreachable!("it is a write"),
    }
}

/// How many of the key's records and hints have a value, and how many have a freed one.
fn copies(s: &Scenario, key: &str) -> (usize, usize) {
    let all = || (0..3).flat_map(|node| [s.stored(node, key), s.hint(node, 2, key)]).flatten();
    let with_value = all().filter(|record| !values(Some(record)).is_empty());
    (with_value.count(), all().filter(Record::has_freed).count())
}

#[test]
fn a_freed_value_still_supersedes_what_the_absent_replica_holds() {
    let mut s = Scenario::new(3);
    s.put(2, "k", "old").unwrap();
    s.run(100);
    s.kill(2);
    set(&mut s, "k", VALUE).unwrap();
    s.run(59_000);
    assert_eq!(copies(&s, "k"), (4, 0), "some clock may still call it live");
    s.run(FREED_MS - 59_000);
    assert_eq!(copies(&s, "k"), (1, 3));
    s.settle();
    assert_eq!(copies(&s, "k"), (0, 3));
    s.wall_clock(2, -3_600_000);
    assert_eq!(s.get(2, "k", Consistency::One).unwrap(), [""; 0]);
    s.wall_clock(2, 0);
    assert!(s.wait(400_000, |s| copies(s, "k") == (0, 0)), "GC removes the rest");
}

#[test]
fn repair_frees_the_copy_of_a_replica_that_returns_with_a_slow_clock() {
    for reader in [Some(0), Some(2), None] {
        let mut s = Scenario::new(3);
        // With a context, the record has no history, so replicas omit the values that a reader knows.
        let (value, context) = (Some(VALUE.into()), Some(Record::default().context()));
        let put = Put { value, ttl_ms: Some(1_000), context, ..Put::default() };
        s.ask(0, write("k", put, Consistency::All));
        s.kill(2);
        s.run(FREED_MS);
        assert_eq!(copies(&s, "k"), (1, 2));
        s.wall_clock(2, -3_600_000);
        s.start(2);
        s.run(500);
        if let Some(via) = reader {
            assert_eq!(s.get(via, "k", Consistency::All).unwrap(), [""; 0]);
        }
        s.wait(if reader.is_some() { 100 } else { 700_000 }, |s| copies(s, "k") != (1, 2));
        assert_eq!(copies(&s, "k"), (0, 3), "{reader:?}");
    }
}

#[test]
fn freeing_resumes_after_a_restart_and_after_refused_commits() {
    let mut s = Scenario::new(3);
    s.kill(2);
    let keys: Vec<String> = (0..40).map(|number| format!("k{number}")).collect();
    for key in &keys {
        set(&mut s, key, VALUE).unwrap();
    }
    s.run(2_000);
    s.kill(0);
    s.start(0);
    s.partition(&[&[0], &[1]]);
    s.fill_disk(0, true);
    s.run(FREED_MS);
    s.fill_disk(0, false);
    s.run(5_000);
    assert_eq!(keys.iter().map(|key| copies(&s, key)).collect::<Vec<_>>(), [(0, 3); 40]);
    s.settle();
}

#[test]
fn a_retry_is_recognised_after_its_value_was_freed() {
    let mut s = Scenario::new(3);
    s.kill(2);
    let first = set(&mut s, "k", VALUE).unwrap();
    s.run(FREED_MS);
    assert_eq!(set(&mut s, "k", VALUE), Ok(first));
    assert_eq!(set(&mut s, "k", "another value"), Err(Reason::RequestIdReused));
    assert_eq!(copies(&s, "k"), (0, 3));
    s.put(1, "k", "new").unwrap();
    set(&mut s, "k", VALUE).unwrap();
    assert_eq!(s.get(0, "k", Consistency::Quorum).unwrap(), ["new"]);
}

#[test]
fn a_healthy_cluster_frees_only_what_gc_leaves() {
    let mut s = Scenario::new(3);
    set(&mut s, "alone", VALUE).unwrap();
    set(&mut s, "k", VALUE).unwrap();
    let (value, context) = (Some("live".into()), Some(Record::default().context()));
    s.ask(0, write("k", Put { value, context, ..Put::default() }, Consistency::All));
    s.run(250_000);
    assert_eq!(copies(&s, "alone"), (3, 0));
    s.run(1_000_000);
    assert_eq!([copies(&s, "alone"), copies(&s, "k")], [(0, 0), (3, 3)]);
    assert_eq!(values(s.stored(0, "k").as_ref()), ["live"]);
}
