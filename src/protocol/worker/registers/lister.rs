//! Lists the names in a range, in as many rounds as its caller needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::round::{Round, Tally};
use super::shared::Lost;
use crate::base::types::TraceContext;
use crate::protocol::defect::SeededDefect;
use crate::protocol::model::register::{Ballot, Listing, RegisterKey, RegisterState, Snapshot};
use crate::protocol::model::scan::RangeScan;
use crate::protocol::wire::message::Question;
use crate::protocol::worker::services::{Context, Route};

/// A round asks for this many times the names that are listed, so that tombstones cost few rounds.
const GROWTH: usize = 8;
/// A round may read this much, however small its request's allowance is.
const BYTES_MIN: usize = 16 << 10;

#[derive(Debug)]
pub struct Lister {
    /// The whole range, and the limits of the first round.
    scan: RangeScan,
    pub listing: Listing,
    pub round: Option<Box<Round>>,
}

/// What a round needs.
#[derive(Clone, Copy)]
pub struct Asking<'a> {
    pub ballot: Ballot,
    pub route: &'a Arc<Route>,
    pub trace: Option<TraceContext>,
}

impl Lister {
    pub fn new(scan: RangeScan) -> Self {
        let listing = Listing { keys: Vec::new(), is_complete: scan.keys.is_empty() };
        Self { scan, listing, round: None }
    }

    pub fn lists(&self, scan: &RangeScan) -> bool {
        self.scan == *scan
    }

    /// Starts to list the next records, of about so many bytes, unless a round runs or none is left.
    pub fn extend(&mut self, bytes: usize, asking: Asking<'_>, cx: &mut Context) {
        if self.round.is_some() || self.listing.is_complete {
            return;
        }
        let mut scan = self.scan.clone();
        scan.bytes_max =
            scan.bytes_max.min(u32::try_from(bytes.max(BYTES_MIN)).unwrap_or(u32::MAX));
        if let Some(last) = self.listing.keys.last() {
            scan.skip_through(last.stored());
            let count = (GROWTH * self.listing.keys.len()).min(Snapshot::RECORDS_MAX);
            scan.count_max = scan.count_max.max(u32::try_from(count).unwrap_or(u32::MAX));
        }
        if scan.keys.is_empty() {
            self.listing.is_complete = true;
            return;
        }
        let Asking { ballot, route, trace } = asking;
        let question = Question::List(Box::new(scan));
        self.round = Some(Round::start(ballot, question, route.clone(), trace, cx).into());
    }

    /// Takes the listings, once a quorum has sent them. Until the partition is settled, any replica may hold the
    /// only copy of an unknown create, so it also waits for the others that are likely to answer.
    pub fn tally(&mut self, is_settled: bool, cx: &mut Context) -> Result<(), Lost> {
        let Some(round) = &self.round else { return Ok(()) };
        match round.tally(cx) {
            Tally::Pending => return Ok(()),
            Tally::Lost => return Err(Lost),
            Tally::Won if !is_settled && round.expects_more(1, cx) => return Ok(()),
            Tally::Won => round.cancel(&mut cx.env),
        }
        let Question::List(scan) = round.question() else { unreachable!("it only lists") };
        let is_local = cx.env.has(SeededDefect::QueryListsLocally);
        let grants = round.grants().filter(|it| !is_local || it.0 == round.route().view.me);
        let listings: Vec<_> = grants.filter_map(|it| it.1.listing.as_deref()).collect();
        let Listing { keys, is_complete } = Listing::merge(&listings, scan);
        self.listing.keys.extend(keys);
        self.listing.is_complete = is_complete;
        self.round = None;
        Ok(())
    }

    /// Adds the loaded registers. Two quorums can list different unfinished creates, and all pages of a turn
    /// must show the same ones.
    pub fn include(&mut self, states: &BTreeMap<RegisterKey, RegisterState>) {
        self.listing.include(states.keys(), &self.scan);
    }
}
