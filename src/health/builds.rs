//! The build of each node and the cluster feature level, for clusters of mixed builds too.

use serde::Serialize;

use crate::proto::FeatureLevelResponse;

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
pub(crate) struct ClusterLevel {
    /// None if no node answered.
    feature_level: Option<u32>,
    /// Why the level is below what the newest build supports.
    feature_level_blockers: Vec<String>,
}

impl Build {
    pub(super) fn new(version: &str, commit: Option<&str>, said: FeatureLevelResponse) -> Self {
        Self {
            version: version.to_owned(),
            commit: commit.map(str::to_owned),
            feature_level: said.feature_level,
            supported_feature_level: said.supported_level,
            required_feature_level: said.required_level,
            blockers: said.blockers,
        }
    }

    pub(crate) fn label(&self) -> String {
        let commit = self.commit.as_ref().map_or_else(String::new, |commit| format!("{commit}, "));
        match self.supported_feature_level {
            0 => format!("{} ({commit}level 0)", self.version),
            newest => format!("{} ({commit}levels 0-{newest})", self.version),
        }
    }
}

impl ClusterLevel {
    /// The level never falls, so the highest answer is the newest. The blockers come from one node
    /// with the newest build: older builds do not know what they are missing.
    pub(crate) fn of<'a>(builds: impl Iterator<Item = &'a Build> + Clone) -> Self {
        let newest = builds.clone().max_by_key(|it| (it.supported_feature_level, it.feature_level));
        Self {
            feature_level: builds.map(|build| build.feature_level).max(),
            feature_level_blockers: newest.map(|build| build.blockers.clone()).unwrap_or_default(),
        }
    }

    pub(crate) fn label(&self) -> String {
        self.feature_level.map_or_else(|| "unknown".to_owned(), |level| level.to_string())
    }

    pub(crate) fn blockers(&self) -> &[String] {
        &self.feature_level_blockers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(feature_level: u32, supported_level: u32, blockers: &[&str]) -> Build {
        let blockers = blockers.iter().map(ToString::to_string).collect();
        let required_level = feature_level;
        let said =
            FeatureLevelResponse { feature_level, supported_level, required_level, blockers };
        Build::new("0.1.0", None, said)
    }

    #[test]
    fn a_mixed_cluster_is_explained_by_its_newest_build() {
        let builds = [build(0, 0, &[]), build(0, 1, &["node-0 is old"]), build(0, 0, &[])];
        let level = ClusterLevel::of(builds.iter());
        assert_eq!(level.label(), "0");
        assert_eq!(level.blockers(), ["node-0 is old"]);
        assert_eq!(builds[0].label(), "0.1.0 (level 0)");
        assert_eq!(builds[1].label(), "0.1.0 (levels 0-1)");
    }

    #[test]
    fn the_label_has_the_commit_if_it_is_known() {
        let build = Build { commit: Some("0123abc".to_owned()), ..build(3, 3, &[]) };
        assert_eq!(build.label(), "0.1.0 (0123abc, levels 0-3)");
    }

    #[test]
    fn a_node_that_lags_does_not_lower_the_level() {
        let builds = [build(1, 1, &[]), build(0, 1, &["node-2 is not connected"])];
        let json = serde_json::to_value(ClusterLevel::of(builds.iter())).unwrap();
        assert_eq!(json, serde_json::json!({ "feature_level": 1, "feature_level_blockers": [] }));
        assert_eq!(ClusterLevel::of([].iter()).label(), "unknown");
    }
}
