//! Before a dead node is given up: whether a lost disk that is being rebuilt still needs what it held.

use crate::cli::cluster_view;
use crate::cli::exit::{Coded, Exit};
use crate::client::Client;
use crate::health::Answer;
use crate::proto::{CollectRequest, MemberStatus, StatusResponse};

/// Whether all that a dead node held is elsewhere, too, as far as the members know. One that lives, or is no member,
/// is refused for that by whoever takes the order.
///
/// # Errors
/// If some member lacks what the node held, or does not say.
pub(super) async fn is_elsewhere(
    client: &Client,
    knows: &StatusResponse,
    name: &str,
) -> anyhow::Result<()> {
    let dead = |member: &MemberStatus| member.home && !member.reachable && member.name == name;
    if !knows.members.iter().any(dead) {
        return Ok(());
    }
    let view = cluster_view::collect(client, CollectRequest::default()).await?;
    let others = knows.members.iter().filter(|member| member.home && member.reachable);
    let answers = others.map(|member| view.answer_of(&member.name, |it| it.status.clone()));
    let lacks = answers.filter_map(|answer| why(&answer, name));
    let wanted: Vec<String> = claimants(&knows.members, name).chain(lacks).collect();
    if wanted.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{}: {name} may hold the only copy of some data. Restart it, or pass --accept-loss if you \
         cannot",
        wanted.join("; ")
    );
    Err(Coded::error(Exit::Error, message))
}

/// Members that are there with another disk, which has not their place yet.
fn claimants<'a>(members: &'a [MemberStatus], name: &'a str) -> impl Iterator<Item = String> + 'a {
    let is_home = |name: &str| members.iter().any(|member| member.home && member.name == name);
    let comes = members.iter().filter(|member| !member.home && member.reachable);
    let comes = comes.filter(move |member| member.name != name && is_home(&member.name));
    comes.map(|member| format!("{} lost its disk and has not been rebuilt yet", member.name))
}

fn why(answer: &Answer<StatusResponse>, name: &str) -> Option<String> {
    let member = &answer.name;
    match &answer.said {
        Err(why) => Some(format!("{member} did not report whether it is rebuilding ({why})")),
        Ok(status) => {
            let repair = status.repair.as_ref()?;
            let waits = repair.waits_for.iter().any(|home| home == name);
            waits.then(|| format!("{member} is rebuilding and needs data from {name}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::Repair;

    fn member(name: &str, home: bool, reachable: bool) -> MemberStatus {
        MemberStatus { name: name.to_owned(), home, reachable, ..MemberStatus::default() }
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
