//! The nodes that a smaller `StatefulSet` no longer has.

use coterie_proto::{MemberStatus, StatusResponse};

use crate::support::exit::{Coded, Exit};

/// The names `PREFIX-N` whose ordinal `N` is at least `first`.
pub(super) struct Surplus<'a> {
    prefix: &'a str,
    first: u32,
}

impl<'a> Surplus<'a> {
    /// Selects `name` and the names with a higher ordinal.
    ///
    /// # Errors
    /// If `name` has no ordinal.
    pub(super) fn starting_at(name: &'a str) -> anyhow::Result<Self> {
        let Some((prefix, first)) = split(name) else {
            let message = "--and-above needs a name that ends in a number, such as coterie-3";
            return Err(Coded::error(Exit::Usage, message));
        };
        Ok(Self { prefix, first })
    }

    /// The selected nodes that are members, or are running and may become members.
    ///
    /// # Errors
    /// If no member has the prefix, so that a typo does not pass for a finished scale-down.
    pub(super) fn nodes(&self, status: &StatusResponse) -> anyhow::Result<Vec<MemberStatus>> {
        if !status.members.iter().any(|node| node.home && self.ordinal(node).is_some()) {
            let prefix = self.prefix;
            let message =
                format!("no member is named {prefix}-NUMBER; `coterie ring` lists the members");
            return Err(Coded::error(Exit::NotFound, message));
        }
        let present = status.members.iter().filter(|node| node.home || node.reachable);
        Ok(present.filter(|node| self.ordinal(node) >= Some(self.first)).cloned().collect())
    }

    fn ordinal(&self, node: &MemberStatus) -> Option<u32> {
        let (prefix, ordinal) = split(&node.name)?;
        (prefix == self.prefix).then_some(ordinal)
    }
}

fn split(name: &str) -> Option<(&str, u32)> {
    let (prefix, ordinal) = name.rsplit_once('-')?;
    Some((prefix, ordinal.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinals_compare_as_numbers_within_one_prefix() {
        let members = [
            ("a-db-2", true, true),
            ("a-db-3", true, false),
            ("a-db-4", false, true),
            ("a-db-5", false, false),
            ("a-db-10", true, true),
            ("a-db-x-7", true, true),
        ]
        .map(|(name, replica, reachable)| MemberStatus {
            name: name.to_owned(),
            home: replica,
            reachable,
            ..MemberStatus::default()
        });
        let status = StatusResponse { members: members.into(), ..StatusResponse::default() };
        let nodes = Surplus::starting_at("a-db-3").unwrap().nodes(&status).unwrap();
        let names: Vec<_> = nodes.iter().map(|node| node.name.as_str()).collect();
        assert_eq!(names, ["a-db-3", "a-db-4", "a-db-10"]);
    }
}
