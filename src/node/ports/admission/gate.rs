//! Admission control: bounds the requests and scans in flight.

use std::sync::atomic::{AtomicUsize, Ordering};

use coterie_base::metrics::Limit;
use tonic::Status;

use crate::ports::error;

/// A limit on concurrent work. It refuses work beyond the limit, and never queues it.
pub(crate) struct Gate {
    limit: Limit,
    what: &'static str,
    under_way: AtomicUsize,
    most: usize,
}

/// A share of a gate's limit, which is returned on drop.
pub(crate) struct GatePermit<G: std::ops::Deref<Target = Gate>>(G, usize);

impl Gate {
    pub(crate) fn new(limit: Limit, what: &'static str, most: usize) -> Self {
        Self { limit, what, under_way: AtomicUsize::new(0), most }
    }

    /// Takes `count` places. A request that needs more than the limit takes all, so that it can still run alone.
    pub(crate) fn enter<G: std::ops::Deref<Target = Self>>(
        gate: G,
        count: usize,
    ) -> Result<GatePermit<G>, Status> {
        let count = count.min(gate.most).max(1);
        if gate.under_way.fetch_add(count, Ordering::Relaxed) + count > gate.most {
            gate.under_way.fetch_sub(count, Ordering::Relaxed);
            gate.limit.reached(gate.most);
            return Err(error::too_much(gate.what, gate.most));
        }
        Ok(GatePermit(gate, count))
    }
}

impl<G: std::ops::Deref<Target = Gate>> Drop for GatePermit<G> {
    fn drop(&mut self) {
        self.0.under_way.fetch_sub(self.1, Ordering::Relaxed);
    }
}
