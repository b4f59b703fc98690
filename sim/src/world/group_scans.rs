//! A client that scans a register group on the replicas, as a backup does: the journal, a page, and the journal again.
//!
//! A page that needs no snapshot joins the history of the group's slot. Otherwise the client opens a snapshot, and
//! reads the group again, one record at a time. Those pages join the history together, as of the snapshot's opening.

use bytes::Bytes;
use coterie_base::Key;
use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::register::{
    Form, Hold, JournalMark, KeptPage, Operation, Query, RegisterKey, RegisterState, Request,
    Rewound, SortRange, is_one_instant,
};
use coterie_protocol::model::{Agreement, Direction, Record, ScanFilter, just_after};
use coterie_protocol::step::MergedPage;
use rand::RngExt as _;

use super::queries::page_request;
use super::state::World;
use crate::model::clock::{SECOND, Time};
use crate::model::history::{GroupScan, GroupScanStage, RegisterCall, ScanRecord};

impl World {
    pub(crate) fn scan_group(&mut self, node: usize, prefix: RegisterKey, delay: Time) {
        let (begin, end, states) = (self.time + delay, Time::MAX, Vec::new());
        let (stage, after) = (GroupScanStage::FirstJournal, Bytes::new());
        let scan = GroupScan { prefix, begin, end, states, has_freed: false, stage, after };
        self.read_for(node, scan, delay);
    }

    pub(super) fn advance_group_scan(
        &mut self,
        node: usize,
        mut scan: GroupScan,
        page: MergedPage,
        agreement: Agreement,
    ) {
        let journal = page.entries.iter().find(|it| RegisterKey::is_journal(&it.0));
        let mark = journal.map_or(JournalMark::ABSENT, |it| JournalMark::of(&it.1));
        scan.stage = match scan.stage {
            GroupScanStage::FirstJournal => GroupScanStage::Page(mark),
            GroupScanStage::Page(before) => {
                scan.add(page.entries);
                GroupScanStage::SecondJournal(before, agreement)
            }
            GroupScanStage::SecondJournal(before, agreement) => {
                let is_trusting = self.config.defect == Some(SeededDefect::PageTakenForOneInstant);
                let is_shown = is_one_instant(agreement, mark.had_transactions_since(before));
                if is_shown || is_trusting {
                    self.finish_group_scan(GroupScan { end: self.time, ..scan });
                } else {
                    self.ask_for_kept(
                        node,
                        GroupScan { states: Vec::new(), has_freed: false, ..scan },
                        None,
                    );
                }
                return;
            }
            GroupScanStage::Held(_) => return self.ask_for_kept(node, scan, Some(page)),
        };
        self.read_for(node, scan, 0);
    }

    /// Goes on with the scan that has made this call, if any. It gives up after a failure or a doubt.
    pub(crate) fn rewind_group_scan(&mut self, call: usize, pause: Time) {
        let Some((mut scan, MergedPage { entries, next })) = self.history.rewinding.remove(&call)
        else {
            return;
        };
        let RegisterCall { begin, end: Some((end, Some(Ok(answer)))), .. } =
            &self.history.registers[call]
        else {
            return;
        };
        let kept = KeptPage::decode(answer.value.clone()).expect("it has asked for kept states");
        if matches!(scan.stage, GroupScanStage::Held(_)) {
            let before = Key::new(scan.after.clone()).ok().and_then(RegisterKey::from_stored);
            let Rewound { entries, doubtful } = kept.rewind(before, entries);
            if !doubtful.is_empty() {
                return;
            }
            scan.add(entries);
            let Some(next) = next else { return self.finish_group_scan(scan) };
            scan.after = next.bytes().clone();
        } else {
            (scan.begin, scan.end, scan.stage) = (*begin, *end, GroupScanStage::Held(kept.id));
        }
        let node = self.rng.random_range(0..self.config.nodes);
        self.read_for(node, scan, pause);
    }

    fn finish_group_scan(&mut self, scan: GroupScan) {
        // Only the proposer can tell whether a value has expired. That includes one that a replica has freed.
        if !scan.has_freed && scan.states.iter().all(|it| it.1.expiry().is_none()) {
            self.history.group_scans.push(scan);
        }
    }

    /// Asks for the kept states in the range of a page. Without one, it opens the snapshot.
    fn ask_for_kept(&mut self, node: usize, scan: GroupScan, page: Option<MergedPage>) {
        let all = SortRange::default().stored(scan.prefix.stored().bytes());
        let keys = just_after(&scan.after).max(all.start)..all.end;
        let end = page.as_ref().map_or(keys.start.clone(), |page| {
            page.next.as_ref().map_or(keys.end.clone(), |next| just_after(next.bytes()))
        });
        let id = if let GroupScanStage::Held(id) = scan.stage { Some(id) } else { None };
        let query = Query {
            start: keys.start.clone(),
            end: Some(end.min(keys.end.clone())),
            direction: Direction::Forward,
            limit: u32::MAX,
            keys_only: false,
            form: Form::Kept,
            hold: Some(Hold::new(id, keys)),
        };
        let request = Request::new(scan.prefix.clone(), Operation::Query(query.into()));
        let call = self.call_register(node, request, 2 * SECOND);
        self.history.rewinding.insert(call, (scan, page.unwrap_or_default()));
    }

    fn read_for(&mut self, node: usize, scan: GroupScan, delay: Time) {
        let (prefix, bytes_max) = match scan.stage {
            GroupScanStage::Page(_) => (scan.prefix.clone(), 1 << 20),
            GroupScanStage::Held(_) => (scan.prefix.clone(), 1),
            GroupScanStage::FirstJournal | GroupScanStage::SecondJournal(..) => {
                (RegisterKey::journal(), 1 << 20)
            }
        };
        let request = ScanRecord {
            after: scan.after.clone(),
            bytes_max,
            filter: ScanFilter { prefix: prefix.stored().bytes().clone(), omit_values_above: None },
            ..page_request(node, scan.prefix.partition(self.config.partitions))
        };
        self.send_page_request(ScanRecord { group: Some(scan), ..request }, delay);
    }
}

impl GroupScan {
    fn add(&mut self, entries: Vec<(Key, Record)>) {
        self.has_freed |= entries.iter().any(|it| it.1.has_freed());
        let state = |(key, it)| Some((RegisterKey::from_stored(key)?, RegisterState::of(&it)));
        self.states.extend(entries.into_iter().filter_map(state));
    }
}
