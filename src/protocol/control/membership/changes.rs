//! What a membership change needs: it admits or removes names, and then plans a placement version.

use crate::protocol::control::admission::proposer::Admissions;
use crate::protocol::control::connections::peers::Peers;
use crate::protocol::control::env::Env;
use crate::protocol::control::topology::planner::Planner;
use crate::protocol::control::topology::state::Topology;

pub(crate) struct ChangeContext<'a> {
    pub(crate) env: &'a mut Env,
    pub(crate) peers: &'a Peers,
    pub(crate) topology: &'a Topology,
    pub(crate) admissions: &'a mut Admissions,
    pub(crate) planner: &'a mut Planner,
}
