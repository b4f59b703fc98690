//! What a run measures: the servers, the load and the requests.

use coterie_cli::harness::bench::clients::Shape;
use coterie_cli::harness::bench::request::Workload;
use coterie_proto::Consistency;

use crate::stores::system::System;

/// Who is to be measured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Who {
    /// Echo servers.
    Echo {
        /// Of each.
        threads: u16,
    },
    /// A cluster that is started for it, in a temporary directory and on the first free ports.
    Own(System),
    /// Nodes that run already.
    Given(Vec<String>),
}

/// One way to measure.
#[derive(Clone, Debug)]
pub struct Side {
    /// Who is measured.
    pub who: Who,
    /// How much load, over what.
    pub shape: Shape,
    /// Which requests.
    pub workload: Workload,
    /// R or W.
    pub consistency: Consistency,
    /// The value of `secure=`.
    pub secure: Option<bool>,
}
