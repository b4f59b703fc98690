//! Tombstone GC on a single member whose peers send arbitrary messages.

use coterie_base::RecordHash;
use proptest::prelude::*;

use super::*;
use crate::model::rounds::{Cut, CutId, Missed, Rounds};
use crate::ring::Change as RingChange;
use crate::stored::lost::{lost_marker, mark_all};
use crate::stored::partition_key;
use crate::wire::{GcBatch, GcEntry, GcRequest, GcStep, Hop, PlacementTag, Reached, RoundMessage};

const NOW: Now = Now { mono: Mono(1_000_000), wall: Wall(1_000_000) };

/// A worker and its disk; every commit is durable at once.
struct Lone {
    worker: Worker,
    disk: Disk,
    sent: Vec<RoundMessage>,
    now: Now,
}

fn name(node: u128) -> NodeName {
    NodeName::new(&format!("node-{node}")).unwrap()
}

/// What node 0 sees of a ring of three.
fn view(members: [u128; 3]) -> View {
    let member = |node| Member { name: name(node), zone: String::new(), weight: 1 };
    let placement = Placement::bootstrap(members.map(member).into(), 3, 4);
    let ids = members.into_iter().chain([0]).map(|node| (name(node), NodeId(node))).collect();
    View::new(NodeId(0), name(0), Boot(1), ClusterId(1), Arc::new(placement), ids)
}

/// The same while node 0 joins three others.
fn view_of_a_joiner() -> View {
    let view = view([1, 2, 3]);
    let oldest = view.oldest().placement.clone();
    let joins = Member { name: name(0), zone: String::new(), weight: 1 };
    let change = RingChange { joins: vec![joins], ..RingChange::default() };
    let newest = Arc::new(oldest.next(&change).unwrap());
    view.with_live(&[oldest.clone(), newest], oldest.tag, Some(oldest.tag))
}

impl Lone {
    fn start(disk: Disk) -> Self {
        Self::start_with(disk, view([0, 1, 2]))
    }

    /// Starts with this stored GC state of partition 1.
    fn with_rounds(state: Bytes) -> Self {
        let place = (Space::Meta, partition_key(ROUNDS_PREFIX, Partition(1)));
        Self::start(BTreeMap::from([(place, state)]))
    }

    fn start_with(disk: Disk, view: View) -> Self {
        let tuning = Tuning { collect_interval: 0, ..Tuning::default() };
        let worker = Worker::new(WorkerOptions {
            index: 0,
            workers: 1,
            tuning,
            boot: Boot(1),
            clock: Stamp::default(),
            recent_keys_bytes_max: 1 << 20,
            is_restart: false,
            seed: 1,
            defects: None.into(),
        });
        let mut lone = Self { worker, disk, sent: vec![], now: NOW };
        lone.input(WorkerInput::View(Arc::new(view)));
        assert!(lone.worker.serves());
        lone
    }

    fn hears(&mut self, from: u128, message: RoundMessage) {
        let placement = self.worker.cx.env.view().unwrap().newest().tag();
        let (from, partition) = (NodeId(from), Partition(1));
        let message = PeerMessage::Round(message);
        let sender = Sender { from, placement, confirmed: true, trace: None };
        self.input(WorkerInput::Message(sender, partition, message));
    }

    fn hears_from_both(&mut self, message: &RoundMessage) {
        (1..3).for_each(|from| self.hears(from, message.clone()));
    }

    fn input(&mut self, input: WorkerInput) {
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let mut out = vec![];
            self.worker.handle(self.now, input, &mut out);
            inputs.extend(out.into_iter().filter_map(|it| self.carry_out(it)));
        }
    }

    fn carry_out(&mut self, effect: WorkerEffect) -> Option<WorkerInput> {
        match effect {
            WorkerEffect::Read { token, space, key } => Some(WorkerInput::ReadDone(
                token,
                Ok(self.disk.get(&(space.stored(), key)).cloned()),
            )),
            WorkerEffect::Scan { token, space, prefix, after, .. } => Some(WorkerInput::Scanned(
                token,
                Ok(page(&self.disk, space, &prefix, after, usize::MAX)),
            )),
            WorkerEffect::Commit { id, changes, .. } => {
                apply(&mut self.disk, changes);
                Some(WorkerInput::Committed(id))
            }
            WorkerEffect::Send { message: PeerMessage::Round(round), .. } => {
                self.sent.push(round);
                None
            }
            _ => None,
        }
    }

    /// The other replicas do not know any more what was cut in the rounds that it has missed.
    fn learns_nothing(&mut self) {
        let after = self.state().closed;
        self.hears_from_both(&RoundMessage::WasCut { after, missed: Missed::Unknown });
    }

    /// Lets a quarantine give up waiting for a replica to compare with.
    fn waits_for_replicas(&mut self) {
        for _ in 0..40 {
            self.now.mono = self.now.mono.after_millis(1_000);
            self.input(WorkerInput::Tick);
        }
    }

    /// It drives a round over nothing, and the other replicas have no objection.
    fn opens_a_round(&mut self) -> (RoundNumber, CutId) {
        let number = RoundNumber(1);
        for node in [1, 2] {
            self.input(WorkerInput::Reachability(NodeId(node), Reach::Answers));
        }
        self.hears(1, RoundMessage::Wanted(number));
        self.hears_from_both(&RoundMessage::Surveyed { number, held: vec![] });
        (number, Cut::default().id())
    }

    fn state(&self) -> Rounds {
        self.worker.cx.gc.state(Partition(1))
    }
}

fn cut(byte: u8) -> Cut {
    let key = Key::new(vec![byte]).unwrap();
    Cut::new(vec![(key, RecordHash(u128::from(byte)))]).unwrap()
}

fn anything() -> impl Strategy<Value = RoundMessage> {
    let held = proptest::collection::vec(any::<bool>(), 0..3);
    (0..13_u8, prop_oneof![0..4_u64, Just(u64::MAX)], 0..4_u64, 0..3_u8, held).prop_map(
        |(kind, number, closed, byte, held)| {
            let (number, closed) = (RoundNumber(number), RoundNumber(closed));
            let (cut, id) = (cut(byte), cut(byte).id());
            match kind {
                0 => RoundMessage::Survey { number, cut },
                1 => RoundMessage::Surveyed { number, held },
                2 => RoundMessage::Open { number, closed, cut },
                3 => RoundMessage::Opened { number, id },
                4 => RoundMessage::Drain { number, id },
                5 => RoundMessage::Drained { number, id },
                6 => RoundMessage::Close { number, id },
                7 => RoundMessage::Closed(number),
                8 => RoundMessage::Over(number),
                9 => RoundMessage::Wanted(number),
                10 => RoundMessage::Missed { after: number, closed },
                11 => RoundMessage::WasCut { after: closed, missed: Missed::Nothing(number) },
                _ => RoundMessage::Behind(Reached { number, closed, id }),
            }
        },
    )
}

proptest! {
    #[test]
    fn gc_round_numbers_only_grow_and_are_durable_whatever_peers_send(
        said in proptest::collection::vec((0..4_u128, anything()), 0..24),
    ) {
        let mut lone = Lone::start(BTreeMap::new());
        for (from, message) in said {
            let before = lone.state();
            lone.hears(from, message);
            let after = lone.state();
            prop_assert!(before.number <= after.number && before.drained <= after.drained);
            prop_assert!(before.closed <= after.closed);
            prop_assert!(after.closed <= after.drained && after.drained <= after.number);
        }
        let again = Lone::start(lone.disk.clone());
        prop_assert_eq!(again.state(), lone.state());
        // After a restart, a marker also stands for the register partition.
        let lost = |it: &Lone| {
            let all = it.worker.cx.losses.partitions().into_iter();
            all.filter(|partition| !partition.holds_registers()).collect::<Vec<_>>()
        };
        let whole = lost(&lone) == lost(&again);
        prop_assert!(whole, "what is not whole is forgotten by a restart");
    }
}

#[test]
fn an_unreadable_gc_state_marks_its_partition_as_lost() {
    let lone = Lone::with_rounds(Bytes::from_static(b"damaged"));
    assert!(lone.worker.cx.losses.is_lost(Partition(1)));
    assert!(!lone.worker.cx.losses.is_lost(Partition(2)));
}

#[test]
fn a_copy_that_missed_a_round_that_no_replica_remembers_is_quarantined_and_not_deleted() {
    let record = |key: &[u8]| (Space::Records, Bytes::from([&[0, 1], key].concat()));
    let hint = (Space::Hints, Bytes::from([&[6][..], b"node-2", &[0, 1], b"h"].concat()));
    let elsewhere = (Space::Records, Bytes::from_static(&[0, 2, b'x']));
    let disk = [record(b"a"), record(b"b"), hint, elsewhere.clone()];
    let ghost = |(space, stored): (Space, Bytes)| {
        let [.., partition, key] = stored[..] else { unreachable!() };
        let key = Key::new(vec![key]).unwrap();
        let sealed = super::sync::record("ghost").seal(Partition(partition.into()), &key);
        ((space, stored), sealed.stored().clone())
    };
    let disk = disk.into_iter().map(ghost).collect();
    let mut lone = Lone::start(disk);
    lone.hears(1, RoundMessage::Close { number: RoundNumber(7), id: cut(1).id() });
    lone.learns_nothing();
    lone.waits_for_replicas();
    let left = lone.disk.keys().filter(|place| place.0 != Space::Meta);
    assert_eq!(left.collect::<Vec<_>>(), [&elsewhere]);
    let moved = lone.disk.keys().filter(|place| place.1.starts_with(b"aside/")).count();
    assert_eq!(moved, 3);
    assert_eq!(lone.state().closed, RoundNumber(7));
    let again = Lone::start(lone.disk);
    assert!(again.worker.cx.losses.is_lost(Partition(1)), "it counts as whole after a restart");
}

/// It had opened the round, and not drained it.
#[test]
fn an_interrupted_quarantine_resumes_after_a_restart() {
    let place = (Space::Records, Bytes::from_static(&[0, 1, b'a']));
    let number = RoundNumber(7);
    let state = Rounds::default().after_opening(number, cut(1).id(), None);
    let mark = Bytes::copy_from_slice(&number.0.to_be_bytes());
    let mut lone = Lone::start(BTreeMap::from([
        (place.clone(), Bytes::from_static(b"ghost")),
        ((Space::Meta, partition_key(ROUNDS_PREFIX, Partition(1))), state.encode()),
        ((Space::Meta, lost_marker(Partition(1))), mark),
    ]));
    lone.learns_nothing();
    lone.waits_for_replicas();
    assert!(!lone.disk.contains_key(&place));
    assert_eq!(lone.state().closed, number);
}

/// A round closed before it joined. What a directory held under another node ID is not what it joined with: seed
/// 4001868 had a deleted value come back so.
#[test]
fn an_empty_new_node_adopts_a_closed_round_and_one_with_old_data_must_catch_up() {
    for has_past in [false, true] {
        let mut lone = Lone::start_with(BTreeMap::new(), view_of_a_joiner().with_past(has_past));
        let news = RoundMessage::Behind(Reached {
            number: RoundNumber(1),
            closed: RoundNumber(1),
            id: cut(1).id(),
        });
        lone.hears(1, news);
        assert_eq!(lone.worker.cx.gc.is_late(Partition(1)), has_past);
        assert_eq!(lone.state().closed, RoundNumber(u64::from(!has_past)));
    }
}

/// Else the round would stay open for ever: what the old node ID has opened, the new one does not drain.
#[test]
fn a_round_is_opened_again_when_a_members_node_id_is_replaced() {
    let mut lone = Lone::start(BTreeMap::new());
    let (number, id) = lone.opens_a_round();
    lone.hears_from_both(&RoundMessage::Opened { number, id });
    assert!(lone.sent.contains(&RoundMessage::Drain { number, id }));
    lone.sent.clear();
    let before = view([0, 1, 2]);
    let mut ids = before.ids.clone();
    ids.insert(name(2), NodeId(9));
    lone.input(WorkerInput::View(Arc::new(before.with_ids(ids).fencing([NodeId(2)]))));
    let open = |message: &RoundMessage| matches!(message, RoundMessage::Open { .. });
    assert!(!lone.sent.is_empty() && lone.sent.iter().all(open), "{:?}", lone.sent);
}

/// It had opened the round, and has since quarantined what it held. The driver would ask it for ever.
#[test]
fn a_round_that_a_member_will_never_drain_is_abandoned_and_another_follows() {
    let none = RoundNumber(0);
    let mut lone = Lone::start(BTreeMap::new());
    lone.hears(1, RoundMessage::Drain { number: RoundNumber(4), id: cut(1).id() });
    let forgotten = |number| Reached { number, closed: none, id: CutId::default() };
    assert_eq!(std::mem::take(&mut lone.sent), [RoundMessage::Behind(forgotten(none))]);

    let (number, id) = lone.opens_a_round();
    lone.hears_from_both(&RoundMessage::Opened { number, id });
    // Where its rounds are it may say for any reason.
    lone.hears(2, RoundMessage::Behind(Reached { number, closed: none, id }));
    assert!(lone.worker.gc.driver().is_driving(Partition(1)));
    lone.hears(2, RoundMessage::Behind(forgotten(number)));
    assert!(!lone.worker.gc.driver().is_driving(Partition(1)));
    assert!(lone.worker.gc.driver().is_abandoned(Partition(1)), "some have opened it");
}

/// It may yet take the place of one that is a member, and does not know what that is replica of.
#[test]
fn a_node_that_is_not_a_member_keeps_its_loss_markers() {
    let disk: BTreeMap<_, _> =
        mark_all(4).map(|mark| ((mark.space, mark.key), mark.value.unwrap())).collect();
    let guest = Lone::start_with(disk.clone(), view([1, 2, 3]));
    assert!(guest.worker.cx.losses.is_lost(Partition(1)));
    assert_eq!(guest.disk, disk);
}

#[test]
fn a_survey_for_a_record_of_the_last_cut_ends_that_round() {
    let first = RoundNumber(1);
    let state = Rounds::default().after_opening(first, cut(7).id(), Some(cut(7)));
    let state = state.after_draining().after_closing().after_applying().encode();
    let mut lone = Lone::with_rounds(state);
    assert!(lone.state().applied && lone.state().cut.is_some());
    // Word of the end was lost. What another record is surveyed for tells nothing.
    lone.hears(1, RoundMessage::Survey { number: RoundNumber(2), cut: cut(8) });
    assert!(lone.state().cut.is_some());
    lone.hears(1, RoundMessage::Survey { number: RoundNumber(2), cut: cut(7) });
    assert_eq!((lone.state().closed, lone.state().cut), (first, None));
}

/// A driver that was rolled back would drive under a number that is taken, open that round itself first, and
/// what it holds of before would carry the number.
#[test]
fn a_survey_with_a_used_round_number_is_answered_with_the_current_round() {
    let first = RoundNumber(1);
    let state = Rounds::default().after_opening(first, cut(7).id(), Some(cut(7)));
    let mut lone = Lone::with_rounds(state.encode());
    lone.sent.clear();
    lone.hears(1, RoundMessage::Survey { number: first, cut: cut(8) });
    let behind =
        RoundMessage::Behind(Reached { number: first, closed: RoundNumber(0), id: cut(7).id() });
    assert_eq!(std::mem::take(&mut lone.sent), [behind]);
    lone.hears(1, RoundMessage::Survey { number: RoundNumber(2), cut: cut(8) });
    assert_eq!(lone.sent, [RoundMessage::Surveyed { number: RoundNumber(2), held: vec![false] }]);
}

/// It never looked whether it holds what is to be cut; and while it does not, a ghost can come to it.
#[test]
fn a_node_that_opened_a_round_as_a_non_replica_does_not_confirm_it_as_a_replica() {
    let (first, closed) = (RoundNumber(1), RoundNumber(0));
    let opened = |kept| Rounds::default().after_opening(first, cut(7).id(), kept).encode();
    let behind = RoundMessage::Behind(Reached { number: first, closed, id: cut(7).id() });
    let confirmed = RoundMessage::Opened { number: first, id: cut(7).id() };
    for (kept, answer) in [(None, behind), (Some(cut(7)), confirmed)] {
        let mut lone = Lone::with_rounds(opened(kept));
        lone.sent.clear();
        lone.hears(1, RoundMessage::Open { number: first, closed, cut: cut(7) });
        assert_eq!(lone.sent, [answer]);
    }
}

#[test]
fn hints_are_counted_once_however_often_startup_begins_again() {
    let mut disk = BTreeMap::new();
    let (key, record) = (Key::new(vec![7]).unwrap(), Record::default());
    let id = RecordId::hint(&name(1), Partition(1), &key);
    let sealed = record.seal(Partition(1), &key);
    disk.insert((Space::Hints, id.store_key()), sealed.stored().clone());
    let mut lone = Lone::start(disk);
    assert_eq!(lone.worker.stats().hints_held, 1);
    lone.worker.hints.start_count(&mut lone.worker.cx);
    let [scan] = lone.worker.cx.env.take_effects().try_into().unwrap();
    let page = lone.carry_out(scan).unwrap();
    lone.input(page);
    assert_eq!(lone.worker.stats().hints_held, 1);
}

/// A member that has become a replica must hold the cut's records to confirm it.
#[test]
fn a_relayed_request_opens_a_round_only_on_a_non_replica_with_the_drivers_ring_version() {
    let opens = |is_replica: bool, version: u32| {
        let member = |node| Member { name: name(node), zone: String::new(), weight: 1 };
        let placement = Arc::new(Placement::bootstrap((0..5).map(member).collect(), 3, 16));
        let ids = (0..5).map(|node| (name(node), NodeId(node))).collect();
        let view = View::new(NodeId(0), name(0), Boot(1), ClusterId(1), placement, ids);
        let partition =
            view.all_partitions().find(|&it| view.is_replica(it) == is_replica).unwrap();
        let (driver, placement) = (NodeId(1), view.newest().tag());
        let request = GcRequest {
            driver,
            placement: PlacementTag { number: version, ..placement },
            is_trusted: true,
            partition,
            number: RoundNumber(1),
            id: CutId(7),
            step: GcStep::Open(RoundNumber(0)),
        };
        let entries = vec![GcEntry { hop: Hop::Request, request, members: vec![] }];
        let batch = PeerMessage::GcBatch(GcBatch { workers: 1, entries });
        let sender = Sender { from: NodeId(2), placement, confirmed: true, trace: None };
        let mut lone = Lone::start_with(Disk::new(), view);
        lone.input(WorkerInput::Message(sender, partition, batch));
        let mut effects = vec![];
        let later = Now { mono: NOW.mono.after_millis(100), ..NOW };
        lone.worker.handle(later, WorkerInput::Tick, &mut effects);
        let key = partition_key(ROUNDS_PREFIX, partition);
        let stores = |effect: &WorkerEffect| matches!(effect, WorkerEffect::Commit { changes, .. } if changes[0].key == key);
        effects.iter().any(stores) || lone.worker.cx.gc.has_opened(partition)
    };
    assert_eq!([opens(false, 1), opens(true, 1), opens(false, 2)], [true, false, false]);
}
