//! The build of each node and the cluster feature level, for clusters of mixed builds too.

use coterie_proto::{FeatureLevelResponse, NodeReport};
use serde::Serialize;

/// What a node runs.
#[derive(Clone, Debug, Serialize)]
pub struct Build {
    version: String,
    commit: Option<String>,
    /// The level whose formats the node writes.
    feature_level: u32,
    /// The highest level that its build supports.
    supported_feature_level: u32,
    /// A build must support this level to open its data directory.
    required_feature_level: u32,
    #[serde(skip)]
    blockers: Vec<String>,
}

/// The cluster feature level, from the answers of all nodes.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct ClusterLevel {
    /// None if no node answered.
    feature_level: Option<u32>,
    /// Why the level is below what the newest build supports.
    feature_level_blockers: Vec<String>,
}

impl Build {
    pub(super) fn of(report: &NodeReport) -> Option<Self> {
        Some(Self::new(&report.status.as_ref()?.version, &report.commit, report.features.clone()?))
    }

    fn new(version: &str, commit: &str, said: FeatureLevelResponse) -> Self {
        Self {
            version: version.to_owned(),
            // The text comes from another node, and goes to terminals.
            commit: is_short_hash(commit).then(|| commit.to_owned()),
            feature_level: said.feature_level,
            supported_feature_level: said.supported_level,
            required_feature_level: said.required_level,
            blockers: said.blockers,
        }
    }

    pub fn label(&self) -> String {
        let version = &self.version;
        self.commit.as_ref().map_or_else(|| version.clone(), |it| format!("{version} ({it})"))
    }
}

impl ClusterLevel {
    /// The level never falls, so the highest answer is the newest. The blockers come from one node
    /// with the newest build: older builds do not know what they are missing.
    pub(crate) fn of<'a>(builds: impl Iterator<Item = &'a Build> + Clone) -> Self {
        let newest = builds.clone().max_by_key(|it| (it.supported_feature_level, it.feature_level));
        Self {
            feature_level: builds.map(|build| build.feature_level).max(),
            feature_level_blockers: newest.map_or_default(|build| build.blockers.clone()),
        }
    }

    pub fn label(&self) -> String {
        self.feature_level.map_or_else(|| "unknown".to_owned(), |level| level.to_string())
    }

    pub fn blockers(&self) -> &[String] {
        &self.feature_level_blockers
    }
}

fn is_short_hash(commit: &str) -> bool {
    let hash = commit.trim_suffix("-dirty");
    hash.len() == 7 && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(feature_level: u32, supported_level: u32, blockers: &[&str]) -> Build {
        let blockers = blockers.iter().map(ToString::to_string).collect();
        let required_level = feature_level;
        let said =
            FeatureLevelResponse { feature_level, supported_level, required_level, blockers };
        Build::new("0.1.0", "", said)
    }

    #[test]
    fn a_mixed_cluster_is_explained_by_its_newest_build() {
        let builds = [build(0, 0, &[]), build(0, 1, &["node-0 is old"]), build(0, 0, &[])];
        let level = ClusterLevel::of(builds.iter());
        assert_eq!(level.label(), "0");
        assert_eq!(level.blockers(), ["node-0 is old"]);
    }

    #[test]
    fn the_label_has_the_commit_if_it_is_known() {
        let label = |commit| Build::new("0.1.0", commit, FeatureLevelResponse::default()).label();
        let labels = ["0123abc", "fedcba9-dirty", "", "a,\u{1b}[2Jb"].map(label);
        assert_eq!(labels, ["0.1.0 (0123abc)", "0.1.0 (fedcba9-dirty)", "0.1.0", "0.1.0"]);
    }

    #[test]
    fn a_node_that_lags_does_not_lower_the_level() {
        let builds = [build(1, 1, &[]), build(0, 1, &["node-2 is not connected"])];
        let json = serde_json::to_value(ClusterLevel::of(builds.iter())).unwrap();
        assert_eq!(json, serde_json::json!({ "feature_level": 1, "feature_level_blockers": [] }));
        assert_eq!(ClusterLevel::of([].iter()).label(), "unknown");
    }
}
