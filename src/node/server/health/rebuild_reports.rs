//! Tells the control core of a replacement node which peers still need its predecessor's data.
//!
//! A *replacement* has a member's name and a new node ID, as after the loss of its disk. Its admission ends the old ID,
//! whose disk may be the last copy of data that another node is still rebuilding.

use std::time::Duration;

use coterie_health::in_sync_without;
use coterie_proto::CollectRequest;

use super::collector;
use crate::server::handle::NodeHandle;

/// A replacement tries to be admitted about once a second.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// Runs until the node is ready.
pub(crate) async fn collect(handle: NodeHandle) {
    while handle.not_ready().is_some() {
        if handle.core().needs_rebuild_reports() {
            let view = collector::view(&handle, CollectRequest::default(), None).await;
            let in_sync = in_sync_without(&view, &view.asked().name);
            handle.core().on_rebuild_reports(in_sync);
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}
