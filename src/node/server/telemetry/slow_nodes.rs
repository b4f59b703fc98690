//! Shows operators which nodes the workers find slow.

use std::sync::Mutex;

use coterie_base::NodeId;
use coterie_base::metrics::{Kind, Page};
use coterie_base::sync::lock;
use coterie_protocol::ring::View;

#[derive(Default)]
pub(crate) struct SlowNodes(Mutex<Vec<NodeId>>);

impl SlowNodes {
    /// Takes a new verdict, and logs what has changed.
    pub(crate) fn set(&self, slow: &[NodeId], name_of: impl Fn(NodeId) -> String) {
        let before = std::mem::replace(&mut *lock(&self.0), slow.to_vec());
        for &node in slow.iter().filter(|node| !before.contains(node)) {
            tracing::warn!(
                member = name_of(node),
                "a member responds much more slowly than the others, so requests avoid it; check \
                 its disk, network and CPU"
            );
        }
        for &node in before.iter().filter(|node| !slow.contains(node)) {
            tracing::info!(member = name_of(node), "a member no longer counts as slow");
        }
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        lock(&self.0).clone()
    }

    pub(crate) fn write_metrics(&self, view: Option<&View>, page: &mut Page) {
        let help = "1 if this member responds much more slowly than the others, so that requests avoid it.";
        let (slow, family) = (self.ids(), page.family("coterie_member_slow", Kind::Gauge, help));
        for (name, id) in view.iter().flat_map(|view| &view.ids) {
            family.sample(&[("member", &name.to_string())], u8::from(slow.contains(id)));
        }
    }
}
