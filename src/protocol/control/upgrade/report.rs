//! The feature level as operators see it.

use crate::protocol::control::state::Control;
use crate::protocol::feature::FeatureLevel;

/// One node's view of the cluster feature level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeatureReport {
    /// The level whose formats this node writes.
    pub level: u16,
    /// The highest level that this build supports.
    pub supported: u16,
    /// A build must support this level to open the node's data directory.
    pub required: u16,
    /// Why `level` is below `supported`, one reason for each node that holds it back.
    pub blockers: Vec<String>,
}

impl Control {
    /// The cluster feature level, and why it has not risen.
    #[must_use]
    pub fn feature_report(&self) -> FeatureReport {
        let upgrade = &self.upgrade;
        let can_rise = upgrade.level() < upgrade.supported;
        FeatureReport {
            level: upgrade.level().0,
            supported: upgrade.supported.0,
            required: upgrade.requested.prepared.0,
            blockers: if can_rise { self.blockers() } else { Vec::new() },
        }
    }

    fn blockers(&self) -> Vec<String> {
        let level = self.upgrade.level();
        let blocker = |supported: FeatureLevel, offered: FeatureLevel| {
            if supported <= level {
                return Some(format!("runs a build that supports only level {supported}"));
            }
            (offered <= level).then(|| format!("has upgrade.max_feature_level = {offered}"))
        };
        let own = (&self.identity.name, blocker(self.upgrade.supported, self.upgrade.offered()));
        let others = self.other_members().map(|(name, peer)| {
            let why = match peer.map(|peer| peer.features.announced) {
                None => Some("is not connected".to_owned()),
                Some(None) => blocker(FeatureLevel::BASE, FeatureLevel::BASE),
                Some(Some(theirs)) => blocker(theirs.supported, theirs.offered),
            };
            (name, why)
        });
        let all = others.chain([own]).filter_map(|(name, why)| Some(format!("{name} {}", why?)));
        let mut all: Vec<String> = all.collect();
        all.sort();
        all
    }
}
