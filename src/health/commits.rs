//! The commits that nodes were built from. The released messages cannot gain a field, so a commit
//! travels in a node's [`Vitals`], and then in the response metadata of `Health`.

use std::collections::BTreeMap;

use super::vitals::Vitals;
use crate::collections::InsertAll as _;
use crate::proto::{ClusterView, NodeView};

/// The commit of this build, if it is known.
pub(crate) fn own_commit() -> Option<&'static str> {
    Some(env!("COTERIE_BUILD_COMMIT")).filter(|commit| !commit.is_empty())
}

/// The known commits, by node ID.
#[derive(Debug, Default)]
pub(crate) struct Commits(BTreeMap<String, String>);

impl Commits {
    pub(crate) fn of(vitals: &BTreeMap<String, Vitals>) -> Self {
        Self::checked(vitals.iter().filter_map(|(id, it)| Some((id, it.commit.as_deref()?))))
    }

    /// One entry for each node of the view, in its order and separated by commas.
    pub(crate) fn encode(&self, view: &ClusterView) -> String {
        let commits = view.nodes.iter().map(|node| self.get(node).unwrap_or_default());
        commits.collect::<Vec<_>>().join(",")
    }

    pub(crate) fn decode(text: &str, view: &ClusterView) -> Self {
        Self::checked(view.nodes.iter().map(|node| &node.member().node_id).zip(text.split(',')))
    }

    /// Vitals outlast a restart, so they count only if they came with the node's report.
    pub(super) fn get(&self, node: &NodeView) -> Option<&str> {
        let is_current = node.report.is_some() && !node.direct;
        self.0.get(&node.member().node_id).filter(|_| is_current).map(String::as_str)
    }

    /// Drops anything but a short hash, because the text goes into headers and terminals.
    fn checked<'a>(commits: impl Iterator<Item = (&'a String, &'a str)>) -> Self {
        let valid = commits.filter(|(_, commit)| {
            let hash = commit.strip_suffix("-dirty").unwrap_or(commit);
            hash.len() == 7 && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
        });
        Self(valid.map(|(id, commit)| (id.clone(), commit.to_owned())).insert_all())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{MemberStatus, NodeReport};

    #[test]
    fn each_node_keeps_its_own_commit_and_other_text_is_dropped() {
        let nodes = [
            ("d", Some("0123abc"), true),
            ("old", None, true),
            ("down", Some("0123abc"), false),
            ("odd", Some("a,\u{1b}[2Jb"), true),
            ("a", Some("fedcba9-dirty"), true),
        ];
        let (mut view, mut vitals) = (ClusterView::default(), BTreeMap::new());
        for (id, commit, has_reported) in nodes {
            view.nodes.push(NodeView {
                member: Some(MemberStatus { node_id: id.to_owned(), ..MemberStatus::default() }),
                report: has_reported.then(NodeReport::default),
                ..NodeView::default()
            });
            let commit = commit.map(str::to_owned);
            vitals.insert(id.to_owned(), Vitals { commit, ..Vitals::default() });
        }
        let text = Commits::of(&vitals).encode(&view);
        assert_eq!(text, "0123abc,,,,fedcba9-dirty");
        let decoded = Commits::decode(&text, &view);
        let found: Vec<_> = view.nodes.iter().map(|node| decoded.get(node)).collect();
        assert_eq!(found, [Some("0123abc"), None, None, None, Some("fedcba9-dirty")]);
    }
}
