//! Finds what is stored under a name, in both key spaces.
//!
//! It reads the replicas' records as a scan does. A read of a register would not do: it can start a
//! takeover, which stores a promise, and it fails without a majority.

use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::{Key, Partition, item, register_item};
use coterie_proto as proto;
use coterie_protocol::model::register::{RegisterKey, RegisterState, Value};
use coterie_protocol::model::{Consistency, Record, just_after};
use futures_util::future::join_all;
use tonic::Status;

use super::kv::{CallContext, KvService};
use super::register_range::after_all_with;
use crate::ports::admission::gate::Gate;
use crate::ports::node::{DataPath, NodeApi};
use crate::ports::scan::names::Names;

const PAGE_BYTES: u32 = 64 << 10;
/// A search reads past tombstones for this long, because a command waits for it.
const SEARCH_FOR: Duration = Duration::from_millis(500);

/// The kinds of data that a name can refer to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Holder {
    Key,
    Group,
    Register { database: u8 },
    RegisterGroup,
}

/// The range of stored keys in which one kind of data would be. This file also calls it a *place*.
struct SearchRange {
    holder: Holder,
    /// What roles are checked against.
    name: Bytes,
    partition: Partition,
    keys: Range<Bytes>,
}

enum Finding {
    Present(Box<Record>),
    Absent,
    Unknown,
}

pub(super) async fn find<B: NodeApi>(
    service: &KvService<B>,
    call: &CallContext,
    message: &proto::FindRequest,
) -> Result<proto::FindResponse, Status> {
    let (_, partitions) = service.cluster()?;
    let backend = &service.backend;
    let mut places = match &message.sort {
        Some(sort) => places_of_item(&message.name, sort, partitions),
        None => places_of_name(&message.name, partitions),
    };
    // The caller has not asked to read these names, so a missing role is not audited as a denial.
    let is_allowed = places.iter().all(|place| call.grant.may_read(&place.name));
    places.retain(|place| call.grant.may_read(&place.name));
    // These are the other kind of places, those of `limits.in_flight`. Each range to search takes one.
    let _places = Gate::enter(&service.requests, places.len())?;
    backend.traffic().count_keyless(Instant::now());
    let findings = join_all(places.iter().map(|place| place.search(backend, call.timeout))).await;

    let mut response = proto::FindResponse { complete: is_allowed, ..Default::default() };
    for (place, finding) in places.iter().zip(findings) {
        match finding {
            Finding::Present(record) => report(place.holder, &record, &mut response),
            Finding::Absent => {}
            Finding::Unknown => response.complete = false,
        }
    }
    Ok(response)
}

fn report(holder: Holder, record: &Record, response: &mut proto::FindResponse) {
    match holder {
        Holder::Key => response.key = true,
        Holder::Group => response.group = true,
        Holder::RegisterGroup => response.register_group = true,
        Holder::Register { database } => response.registers.push(proto::find_response::Register {
            database: database.into(),
            is_collection: RegisterState::of(record)
                .value
                .is_some_and(|it| it.kind != Value::PLAIN),
        }),
    }
}

/// Leaves out the kinds of data for which the name is not valid.
fn places_of_name(name: &Bytes, partitions: u16) -> Vec<SearchRange> {
    let mut places = Vec::new();
    if let Ok(key) = Key::new(name.clone()) {
        places.push(SearchRange::of_key(Holder::Key, &key, partitions));
    }
    if let Ok(first) = item::encode(name, b"") {
        places.push(SearchRange {
            holder: Holder::Group,
            name: item::group_prefix(name).into(),
            partition: first.partition(partitions),
            keys: item::keys_with_prefix(name, b""),
        });
    }
    for database in 0..RegisterKey::DATABASES {
        if let Some(key) = RegisterKey::in_database(database, name) {
            places.push(SearchRange::of_register(Holder::Register { database }, &key, partitions));
        }
    }
    if let Some(first) = register_of_item(name, b"")
        && let Some(end) = after_all_with(first.stored().bytes())
    {
        let mut place = SearchRange::of_register(Holder::RegisterGroup, &first, partitions);
        place.keys.end = end;
        places.push(place);
    }
    places
}

fn places_of_item(group: &[u8], sort: &[u8], partitions: u16) -> Vec<SearchRange> {
    let mut places = Vec::new();
    if let Ok(key) = item::encode(group, sort) {
        places.push(SearchRange::of_key(Holder::Group, &key, partitions));
    }
    if let Some(key) = register_of_item(group, sort) {
        places.push(SearchRange::of_register(Holder::RegisterGroup, &key, partitions));
    }
    places
}

fn register_of_item(group: &[u8], sort: &[u8]) -> Option<RegisterKey> {
    RegisterKey::new(&register_item::encode(group, sort).ok()?)
}

fn only(key: &Key) -> Range<Bytes> {
    key.bytes().clone()..just_after(key.bytes())
}

impl SearchRange {
    fn of_key(holder: Holder, key: &Key, partitions: u16) -> Self {
        let partition = key.partition(partitions);
        Self { holder, name: key.bytes().clone(), partition, keys: only(key) }
    }

    fn of_register(holder: Holder, key: &RegisterKey, partitions: u16) -> Self {
        let partition = key.partition(partitions);
        Self { holder, name: key.name(), partition, keys: only(key.stored()) }
    }

    async fn search(&self, backend: &impl DataPath, timeout: Duration) -> Finding {
        let began = Instant::now();
        let keys = self.keys.clone();
        let mut names = Names::new(self.partition, keys, Consistency::Quorum, PAGE_BYTES).partial();
        loop {
            let left = timeout.saturating_sub(began.elapsed());
            let Ok(page) = names.next_page(backend, left).await else { return Finding::Unknown };
            if let Some((_, record)) = page.into_iter().find(|(key, _)| self.holds(key)) {
                return Finding::Present(Box::new(record));
            }
            // A search with a gap does not prove that the name is absent.
            if names.rest().is_none() {
                return if names.has_gap() { Finding::Unknown } else { Finding::Absent };
            }
            if began.elapsed() > SEARCH_FOR {
                return Finding::Unknown;
            }
        }
    }

    /// An ordinary key can start like an item, and land in the same partition.
    fn holds(&self, key: &Key) -> bool {
        self.holder != Holder::Group || item::decode(key.bytes()).is_some()
    }
}
