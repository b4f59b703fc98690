//! Before a dead node is removed or replaced: whether a node that is being rebuilt still needs its data.

use std::collections::BTreeSet;

use coterie_base::{InsertAll as _, NodeId};
use coterie_proto::{ClusterView, MemberStatus, Repair, StatusResponse};

use super::answer::Answer;

/// The reasons why the dead member `name` may hold the only copy of some data. `knows` is the status whose member list
/// says which nodes must have answered.
pub fn removal_risks(view: &ClusterView, knows: &StatusResponse, name: &str) -> Vec<String> {
    let others = knows.members.iter().filter(|member| member.home && member.reachable);
    let answers =
        others.map(|member| Answer::of_member(view, &member.name, |it| it.status.clone()));
    let lacks = answers.filter_map(|answer| why(&answer, name));
    claimants(&knows.members, name).chain(lacks).collect()
}

/// The nodes that report that they hold replicas, and need no data from the member `name`.
pub fn in_sync_without(view: &ClusterView, name: &str) -> BTreeSet<NodeId> {
    // A node that is still starting reports no partitions, and waits for nobody.
    let is_in_sync = |repair: &Repair| repair.partitions > 0 && !waits_for(repair, name);
    let in_sync = view.statuses().filter(|status| status.repair.as_ref().is_some_and(is_in_sync));
    in_sync.filter_map(|status| status.node_id.parse::<NodeId>().ok()).insert_all()
}

fn waits_for(repair: &Repair, name: &str) -> bool {
    repair.waits_for.iter().any(|replica| replica == name)
}

/// A risk for each other member that runs with a new node ID and is not admitted yet. It still has to be rebuilt, and
/// may need the data of `name` for that.
fn claimants<'a>(members: &'a [MemberStatus], name: &'a str) -> impl Iterator<Item = String> + 'a {
    let is_replica = |name: &str| members.iter().any(|member| member.home && member.name == name);
    let comes = members.iter().filter(|member| !member.home && member.reachable);
    let comes = comes.filter(move |member| member.name != name && is_replica(&member.name));
    comes.map(|member| format!("{} lost its disk and has not been rebuilt yet", member.name))
}

fn why(answer: &Answer<StatusResponse>, name: &str) -> Option<String> {
    let member = &answer.name;
    match &answer.said {
        Err(why) => Some(format!("{member} did not report whether it is rebuilding ({why})")),
        Ok(status) => {
            let waits = waits_for(status.repair.as_ref()?, name);
            waits.then(|| format!("{member} is rebuilding and needs data from {name}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, replica: bool, reachable: bool) -> MemberStatus {
        MemberStatus { name: name.to_owned(), home: replica, reachable, ..MemberStatus::default() }
    }

    #[test]
    fn a_rebuilding_member_wants_what_it_waits_for_and_a_silent_one_may() {
        let answer = |said| Answer { name: "b".to_owned(), said };
        let rebuilding = |waits_for: &[&str]| {
            let waits_for = waits_for.iter().map(|&name| name.to_owned()).collect();
            let repair = Some(Repair { rebuilding: 7, waits_for, ..Repair::default() });
            answer(Ok(StatusResponse { repair, ..StatusResponse::default() }))
        };
        assert!(why(&rebuilding(&["c", "d"]), "d").is_some());
        assert_eq!(why(&rebuilding(&["c"]), "d"), None, "it has all that d held");
        assert_eq!(why(&answer(Ok(StatusResponse::default())), "d"), None);
        assert!(why(&answer(Err("refused".to_owned())), "d").is_some());
    }

    #[test]
    fn a_new_disk_that_asks_for_a_members_place_is_not_rebuilt() {
        let members = [member("a", true, true), member("b", true, false), member("b", false, true)];
        assert_eq!(claimants(&members, "c").count(), 1);
        assert_eq!(claimants(&members, "b").count(), 0, "it is the one that is given up");
        assert_eq!(claimants(&members[..2], "c").count(), 0);
        let guest = [member("a", true, true), member("d", false, true)];
        assert_eq!(claimants(&guest, "c").count(), 0);
    }
}
