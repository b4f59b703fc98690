//! Gives the Redis port what it exchanges with other nodes.

use std::sync::Arc;

use super::collector::LocalNode as _;
use crate::collections::SmallMap;
use crate::health::refusals::RecentRefusals;
use crate::node::handle::NodeHandle;
use crate::proto::MemberStatus;
use crate::redis::{Announcement, Host};
use crate::types::NodeId;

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

    fn announcements(&self) -> SmallMap<NodeId, Announcement> {
        self.collector().calls.announcements()
    }

    fn refusals(&self) -> Arc<RecentRefusals> {
        self.collector().refusals.clone()
    }
}
