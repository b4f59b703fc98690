//! The requests and places that wait for one key, in the order in which they will run.
//!
//! Only a read may overtake an empty place, and only if every place and request that it overtakes is a read too.

use std::collections::VecDeque;

use super::batch::{Queued, Requests};
use crate::model::register::PlaceId;
use crate::worker::continuation::OpId;

#[derive(Debug, Default)]
pub struct Line {
    /// The requests before the first empty place. The next batch takes them.
    pub ready: Requests,
    /// The first empty place, and everything behind it.
    held: VecDeque<LineEntry>,
}

#[derive(Clone, Copy, Debug)]
pub struct EmptyPlace {
    pub id: PlaceId,
    pub writes: bool,
}

#[derive(Debug)]
enum LineEntry {
    Empty(EmptyPlace),
    Request(OpId, Queued),
}

#[expect(clippy::large_enum_variant, reason = "the large one is the common one")]
pub enum Entered {
    /// No place is in its way. The caller must run it or add it to `ready`, and then call `advance`.
    Ready(Queued),
    Held,
    PlaceLost,
}

impl Line {
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.held.is_empty()
    }

    /// Appends an empty place, unless it would have to wait for another.
    pub fn reserve(&mut self, place: EmptyPlace) -> bool {
        let is_free = self.passes(place.writes, self.held.len());
        self.held.extend(is_free.then_some(LineEntry::Empty(place)));
        is_free
    }

    /// Puts a request into its place, or else at the end.
    pub fn enter(&mut self, op: OpId, request: Queued) -> Entered {
        let writes = request.operation.is_write();
        let mut at = self.held.len();
        if let Some(id) = request.place {
            // A write must not fill a read's place, because later reads may have overtaken that.
            let found = self.position(id).filter(|&at| self.held[at].writes() || !writes);
            let Some(own) = found else { return Entered::PlaceLost };
            self.held.remove(own);
            at = own;
        }
        if self.passes(writes, at) {
            return Entered::Ready(request);
        }
        self.held.insert(at, LineEntry::Request(op, request));
        Entered::Held
    }

    /// Makes the requests ready that no place holds back any longer.
    pub fn advance(&mut self) {
        while let Some(LineEntry::Request(..)) = self.held.front()
            && let Some(LineEntry::Request(op, request)) = self.held.pop_front()
        {
            self.ready.push_back((op, request));
        }
    }

    /// Puts an empty place before everything else. A request that keeps its place after a result uses this to stay
    /// first.
    pub fn reopen(&mut self, place: EmptyPlace) {
        for (op, request) in self.ready.drain(..).rev() {
            self.held.push_front(LineEntry::Request(op, request));
        }
        self.held.push_front(LineEntry::Empty(place));
    }

    pub fn drop_place(&mut self, id: PlaceId) {
        self.position(id).and_then(|at| self.held.remove(at));
        self.advance();
    }

    pub fn drop_places(&mut self) -> Vec<PlaceId> {
        let mut dropped = Vec::new();
        for entry in self.held.drain(..) {
            match entry {
                LineEntry::Empty(place) => dropped.push(place.id),
                LineEntry::Request(op, request) => self.ready.push_back((op, request)),
            }
        }
        dropped
    }

    /// Whether it has an empty place, or a request that has filled one.
    pub fn has_places(&self) -> bool {
        !self.held.is_empty() || self.ready.iter().any(|(_, request)| request.place.is_some())
    }

    pub fn has_held_requests(&self) -> bool {
        self.held.iter().any(|it| matches!(it, LineEntry::Request(..)))
    }

    /// Withdraws a request, and returns whether it was here.
    pub fn remove(&mut self, op: OpId) -> bool {
        let held =
            self.held.iter().position(|it| matches!(it, LineEntry::Request(own, _) if *own == op));
        held.and_then(|at| self.held.remove(at)).is_some() || remove(&mut self.ready, op)
    }

    /// Whether an entry may run before the first `count` held ones.
    fn passes(&self, writes: bool, count: usize) -> bool {
        count == 0 || (!writes && !self.held.iter().take(count).any(LineEntry::writes))
    }

    fn position(&self, id: PlaceId) -> Option<usize> {
        self.held.iter().position(|it| matches!(it, LineEntry::Empty(place) if place.id == id))
    }
}

impl LineEntry {
    fn writes(&self) -> bool {
        match self {
            Self::Empty(place) => place.writes,
            Self::Request(_, request) => request.operation.is_write(),
        }
    }
}

/// Returns whether the request was among them.
pub fn remove(requests: &mut Requests, op: OpId) -> bool {
    requests.iter().position(|it| it.0 == op).and_then(|at| requests.remove(at)).is_some()
}
