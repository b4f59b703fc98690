//! Reads what the cluster has under the names of records, and compares it with them.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use coterie_client::{BatchOptions, Client, Error, Reading};
use coterie_proto as proto;
use coterie_proto::RegisterState;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use crate::data::transfer::clock::Clock;
use crate::data::transfer::record::{Record, Register};
use crate::support::term;

/// A register and a Redis server report the time that is left, so delays move the expiry that is compared.
pub const EXPIRY_SLACK_MS: u64 = 20_000;
/// The end of the year 9999, after which a time cannot be shown as a date.
const DATE_MS_MAX: u64 = 253_402_300_799_000;

/// What a key or a register holds in the cluster.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// The latest first. It is empty if the key is absent.
    values: SmallVec<Value, 1>,
    /// Whether the latest value stands for all of them, as after writes without a context.
    is_resolved: bool,
    has_concurrent_delete: bool,
    /// As [`Record::kind_number`] gives it.
    kind: i32,
    /// A write with this context replaces only these values.
    pub context: Bytes,
    /// The version of a register, or 0 if it is absent.
    pub version: u64,
}

#[derive(Clone, Copy, Debug)]
struct Value {
    digest: u64,
    bytes: usize,
    expires_ms: Option<u64>,
}

pub type Found = Result<Stored, Error>;

impl Value {
    fn new(value: &[u8], expires_ms: Option<u64>) -> Self {
        Self { digest: xxh3_64(value), bytes: value.len(), expires_ms }
    }

    fn is_on_time(&self, other: &Self) -> bool {
        match (self.expires_ms, other.expires_ms) {
            (Some(one), Some(other)) => one.abs_diff(other) <= EXPIRY_SLACK_MS,
            (one, other) => one == other,
        }
    }
}

impl Stored {
    pub fn of_register(state: &RegisterState, kind: i32, clock: Clock) -> Self {
        let expires_ms = (state.ttl_ms != 0).then(|| clock.now_ms().saturating_add(state.ttl_ms));
        let values = (state.version != 0).then(|| Value::new(&state.value, expires_ms));
        Self {
            values: values.into_iter().collect(),
            kind,
            version: state.version,
            ..Self::default()
        }
    }

    fn of_key(reading: Reading) -> Self {
        let value =
            |it: &proto::Sibling| Value::new(&it.value, Some(it.expires_ms).filter(|at| *at != 0));
        Self {
            values: reading.all.iter().map(value).collect(),
            is_resolved: !reading.in_conflict,
            has_concurrent_delete: reading.concurrent_delete,
            context: reading.context,
            ..Self::default()
        }
    }

    pub fn is_absent(&self) -> bool {
        self.values.is_empty()
    }

    /// A hash of the latest value.
    pub fn digest(&self) -> u64 {
        self.values.first().map_or(0, |it| it.digest)
    }

    pub fn is_copy_of(&self, record: &Record) -> bool {
        !self.is_absent() && self.difference(record).is_none()
    }

    /// Whether the latest value is that of the record, whatever its expiry.
    pub fn has_value_of(&self, record: &Record) -> bool {
        self.kind == record.kind_number()
            && self.values.first().is_some_and(|it| it.digest == xxh3_64(&record.value))
    }

    /// How an existing key differs from a record: a sentence that goes on from the record's name.
    pub fn difference(&self, record: &Record) -> Option<String> {
        let latest = self.values.first()?;
        let wanted: SmallVec<Value, 1> =
            record.values().map(|(it, at)| Value::new(it, at)).collect();
        // Siblings are compared as sets, because a write that was sent twice can leave two equal ones. The key must
        // have every value of the record, and may have others only if they cause no conflict.
        let covers = |all: &[Value], others: &[Value]| {
            others
                .iter()
                .all(|it| all.iter().any(|one| one.digest == it.digest && one.is_on_time(it)))
        };
        if record.is_deletion {
            Some("exists, but the input deletes it".to_owned())
        } else if !self.has_value_of(record) {
            let [found, wanted] = [latest.bytes, record.value.len()].map(|it| it as u64);
            let found = term::count(found, "byte");
            Some(format!("has another value ({found}; the input has {})", term::grouped(wanted)))
        } else if !latest.is_on_time(&wanted[0]) {
            let [found, wanted] = [latest.expires_ms, record.expires_ms].map(lifetime);
            Some(format!("{found}, but in the input it {wanted}"))
        } else if !covers(&self.values, &wanted)
            || !(self.is_resolved || covers(&wanted, &self.values))
            || record.has_concurrent_delete != self.has_concurrent_delete
        {
            Some("has other concurrent values".to_owned())
        } else {
            None
        }
    }
}

/// Reads ordinary keys. The results are in their order. A `strict` read leaves what it returns on a majority.
pub async fn read_keys(client: &Client, keys: Vec<Bytes>, strict: bool) -> Vec<Found> {
    let options =
        BatchOptions { strict: Some(strict), all_siblings: true, ..BatchOptions::default() };
    let readings = client.get_many_with(keys, &options).await;
    readings.into_iter().map(|reading| reading.map(Stored::of_key)).collect()
}

pub async fn read_register(
    client: &Client,
    clock: Clock,
    record: &Record,
    register: Register,
) -> Found {
    let (registers, name) = (client.registers(), Bytes::copy_from_slice(&record.key));
    let dump = Box::pin(registers.dump(register.database, &name)).await?;
    Ok(dump.state.map_or_default(|state| Stored::of_register(&state, dump.r#type, clock)))
}

fn lifetime(expires_ms: Option<u64>) -> String {
    expires_ms.map_or("does not expire".to_owned(), |at| {
        let time = UNIX_EPOCH + Duration::from_millis(at.min(DATE_MS_MAX));
        format!("expires at {}", humantime::format_rfc3339_seconds(time))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::transfer::record::Sibling;

    const NOW_MS: u64 = 1_800_000_000_000;

    #[test]
    fn lifetimes_agree_within_the_slack() {
        let at = |seconds: Option<u64>| seconds.map(|it| NOW_MS + it * 1000);
        let differs = |wanted, found| {
            let stored = Stored {
                values: SmallVec::from([Value::new(b"v", at(found))]),
                ..Stored::default()
            };
            stored.difference(&Record { expires_ms: at(wanted), ..Record::new("k", "v") })
        };
        assert_eq!([differs(None, None), differs(Some(100), Some(119))], [None, None]);
        assert_eq!(
            differs(None, Some(0)).unwrap(),
            "expires at 2027-01-15T08:00:00Z, but in the input it does not expire"
        );
        for found in [None, Some(79), Some(u64::MAX / 2000)] {
            assert!(differs(Some(100), found).is_some(), "{found:?}");
        }
    }

    #[test]
    fn a_key_differs_if_only_one_side_has_a_concurrent_delete() {
        for (wanted, found) in [(false, false), (false, true), (true, false), (true, true)] {
            let values = SmallVec::from([Value::new(b"v", None)]);
            let stored = Stored { values, has_concurrent_delete: found, ..Stored::default() };
            let record = Record { has_concurrent_delete: wanted, ..Record::new("k", "v") };
            assert_eq!(stored.difference(&record).is_some(), wanted != found);
        }
    }

    #[test]
    fn a_key_differs_if_either_side_has_a_further_sibling() {
        let differs = |wanted: &[&str], found: &[&str]| {
            let siblings = wanted.iter().map(|&it| Sibling { value: it.into(), expires_ms: None });
            let values = ["v"].iter().chain(found).map(|it| Value::new(it.as_bytes(), None));
            let stored = Stored { values: values.collect(), ..Stored::default() };
            stored
                .difference(&Record { siblings: siblings.collect(), ..Record::new("k", "v") })
                .is_some()
        };
        assert!(!differs(&["a"], &["a"]) && !differs(&[], &["v"]));
        assert!(differs(&["a"], &[]) && differs(&[], &["a"]) && differs(&["a"], &["b"]));
    }
}
