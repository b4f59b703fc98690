//! A client that scans a register group on the replicas, as a backup does: the journal, a page, and the journal again.
//!
//! A page that needs no snapshot joins the history of the group's slot.

use bytes::Bytes;
use coterie::protocol::defect::SeededDefect;
use coterie::protocol::model::register::{Mark, RegisterKey, RegisterState, is_one_instant};
use coterie::protocol::model::scan::{Agreement, ScanFilter};
use coterie::protocol::step::MergedPage;

use super::queries::page_request;
use super::state::World;
use crate::model::clock::Time;
use crate::model::history::{GroupScan, GroupScanStage, ScanRecord};

impl World {
    pub(crate) fn scan_group(&mut self, node: usize, prefix: RegisterKey, delay: Time) {
        let (begin, end, states) = (self.time + delay, Time::MAX, Vec::new());
        let scan = GroupScan { prefix, begin, end, states, stage: GroupScanStage::FirstJournal };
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
        let mark = journal.map_or(Mark::ABSENT, |it| Mark::of(&it.1));
        scan.stage = match scan.stage {
            GroupScanStage::FirstJournal => GroupScanStage::Page(mark),
            GroupScanStage::Page(before) => {
                let state =
                    |(key, it)| Some((RegisterKey::from_stored(key)?, RegisterState::of(&it)));
                scan.states = page.entries.into_iter().filter_map(state).collect();
                GroupScanStage::SecondJournal(before, agreement)
            }
            GroupScanStage::SecondJournal(before, agreement) => {
                let is_trusting = self.config.defect == Some(SeededDefect::PageTakenForOneInstant);
                // Only the proposer can tell whether a value has expired.
                let has_ttls = scan.states.iter().any(|it| it.1.expiry().is_some());
                let is_shown = is_one_instant(agreement, mark.had_transactions_since(before));
                if (is_shown || is_trusting) && !has_ttls {
                    self.history.group_scans.push(GroupScan { end: self.time, ..scan });
                }
                return;
            }
        };
        self.read_for(node, scan, 0);
    }

    fn read_for(&mut self, node: usize, scan: GroupScan, delay: Time) {
        let prefix: Bytes = match scan.stage {
            GroupScanStage::Page(_) => scan.prefix.stored().bytes().clone(),
            GroupScanStage::FirstJournal | GroupScanStage::SecondJournal(..) => {
                RegisterKey::journal().stored().bytes().clone()
            }
        };
        let request = ScanRecord {
            bytes_max: 1 << 20,
            filter: ScanFilter { prefix, omit_values_above: None },
            ..page_request(node, scan.prefix.partition(self.config.partitions))
        };
        self.send_page_request(ScanRecord { group: Some(scan), ..request }, delay);
    }
}
