//! Gives the Redis port what it exchanges with other nodes.

use std::sync::Arc;

use coterie_base::{NodeId, SmallMap};
use coterie_health::RecentRefusals;
use coterie_proto::MemberStatus;

use super::collector::LocalNode as _;
use crate::ports::redis::{Announcement, Host};
use crate::server::handle::NodeHandle;

impl Host for NodeHandle {
    fn members(&self) -> Vec<MemberStatus> {
        NodeHandle::members(self)
    }

    fn announce(&self, announcement: Option<Announcement>) {
        self.collector().calls.announce(self.outlet(), announcement);
    }

    fn repeat_announcements(&self) {
        self.collector().calls.repeat_announcements(self.outlet());
    }

    fn announcements(&self, live: &[NodeId]) -> SmallMap<NodeId, Announcement> {
        self.collector().calls.announcements(live)
    }

    fn refusals(&self) -> Arc<RecentRefusals> {
        self.collector().refusals.clone()
    }
}
