//! `can-restart`: may a node be stopped now, with nobody refused?

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;

use super::args::Show;
use super::exit::{self, Coded, Exit};
use super::nodes::client;
use super::term::{self, Output};
use super::under_way::UnderWay;
use super::whole::Copies;
use crate::proto::RingResponse;

/// Check whether a node can be stopped without any partition losing its quorum
#[derive(Args, Debug)]
#[command(after_help = "\
The command queries every member. The answer is yes if, without this node, every partition still
has a majority of replicas that are live and in sync. A replica counts only if its node responds,
is ready, is not rebuilding, has no pending hints, and has the same placement version as the
others. During a ring change the answer is always no.

Exit codes: 0 the node can be stopped, 3 no such member, 4 it cannot be stopped, or too few nodes
responded to decide.

Examples:
  coterie can-restart node-1 && systemctl restart coterie
  until coterie can-restart $POD; do sleep 5; done
  coterie can-restart node-1 -o json")]
pub struct CanRestartArgs {
    /// Name of the node
    name: String,
    #[command(flatten)]
    show: Show,
}

/// The answer.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Verdict {
    name: String,
    can_restart: bool,
    /// The change of the ring that is under way, if one is.
    changing: Option<String>,
    /// Partitions that would be left without a majority of live, whole copies.
    short: u32,
    partitions: u32,
    /// Members whose copies do not count, each with why.
    not_counted: BTreeMap<String, String>,
}

/// Runs the command.
///
/// # Errors
/// If no node answers, there is no such member, or standard output is closed.
pub async fn can_restart(args: CanRestartArgs) -> anyhow::Result<Exit> {
    let client = client(&args.show.target)?;
    let copies = Copies::ask(&client).await?;
    let ring = &copies.ring;
    if !ring.members.iter().any(|member| member.name == args.name) {
        let names: Vec<&str> = ring.members.iter().map(|member| member.name.as_str()).collect();
        let told = format!("{} is not a member; the members are {}", args.name, names.join(", "));
        return Err(Coded::error(Exit::NotFound, told));
    }
    let verdict = judge(&args.name, &copies);
    exit::told(match args.show.output {
        Output::Json => term::json(&verdict),
        Output::Text => print(&verdict, ring),
    })?;
    Ok(if verdict.can_restart { Exit::Ok } else { Exit::Degraded })
}

fn judge(name: &str, copies: &Copies) -> Verdict {
    let ring = &copies.ring;
    let mut not_counted = copies.not_whole();
    not_counted.remove(name);
    let counts = |home: &u32| {
        let member = ring.members.get(*home as usize);
        member.is_some_and(|home| home.name != name && !not_counted.contains_key(&home.name))
    };
    let majority = ring.replicas as usize / 2 + 1;
    let homes = ring.homes.chunks(ring.replicas.max(1) as usize);
    let short = homes.filter(|homes| homes.iter().filter(|home| counts(home)).count() < majority);
    let short = u32::try_from(short.count()).unwrap_or(u32::MAX);
    let known = ring.homes.len() == ring.partitions as usize * ring.replicas as usize;
    let mut said = copies.answers.iter().filter_map(|answer| answer.said.as_ref().ok());
    let changing = said.find_map(|status| UnderWay::of(status, []));
    Verdict {
        name: name.to_owned(),
        can_restart: known && ring.partitions > 0 && short == 0 && changing.is_none(),
        changing: changing.map(|change| change.way()),
        short,
        partitions: ring.partitions,
        not_counted,
    }
}

fn print(verdict: &Verdict, ring: &RingResponse) -> anyhow::Result<()> {
    let Verdict { name, short, partitions, .. } = verdict;
    let majority = ring.replicas / 2 + 1;
    if verdict.can_restart {
        term::line(format_args!(
            "yes: without {name}, every partition still has at least {majority} of {} replicas \
             live and in sync",
            ring.replicas
        ))?;
    } else if let Some(from_to) = &verdict.changing {
        term::line(format_args!(
            "no: a ring change {from_to} is in progress; see `coterie status`"
        ))?;
    } else {
        term::line(format_args!(
            "no: without {name}, {} of {} would have fewer than {majority} replicas live and in \
             sync",
            term::grouped((*short).into()),
            term::count((*partitions).into(), "partition")
        ))?;
    }
    for (name, why) in &verdict.not_counted {
        term::line(format_args!("  {name} {why}"))?;
    }
    let passes = !verdict.not_counted.is_empty() || verdict.changing.is_some();
    if !verdict.can_restart && passes {
        term::line(
            "To wait until the cluster is healthy, run `coterie status --exit-when-healthy`.",
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::nodes::Answer;
    use crate::proto::{Change, Counters, RingMember, StatusResponse};

    /// Four members; two partitions, of a, b, c and of b, c, d.
    fn ring() -> RingResponse {
        let member = |name: &str| RingMember { name: name.to_owned(), ..RingMember::default() };
        RingResponse {
            name: "a".to_owned(),
            number: 1,
            hash: "h".to_owned(),
            replicas: 3,
            partitions: 2,
            members: ["a", "b", "c", "d"].map(member).to_vec(),
            homes: vec![0, 1, 2, 1, 2, 3],
        }
    }

    fn well() -> StatusResponse {
        let placement_hash = "h".to_owned();
        StatusResponse { ready: true, placement_hash, ..StatusResponse::default() }
    }

    fn judged(name: &str, changed: &[(&str, Result<StatusResponse, String>)]) -> Verdict {
        let answer = |name: &str| {
            let change = changed.iter().find(|(who, _)| *who == name);
            let said = change.map_or_else(|| Ok(well()), |(_, said)| said.clone());
            Answer { name: name.to_owned(), address: String::new(), said }
        };
        let answers = ["a", "b", "c", "d"].map(answer).into();
        judge(name, &Copies { ring: ring(), answers, hints: BTreeMap::new() })
    }

    #[test]
    fn a_copy_that_waits_for_hints_is_not_whole() {
        let answers = ["a", "b", "c", "d"].map(|name| Answer {
            name: name.to_owned(),
            address: String::new(),
            said: Ok(well()),
        });
        let hints = BTreeMap::from([("b".to_owned(), 2), ("c".to_owned(), 0)]);
        let copies = Copies { ring: ring(), answers: answers.into(), hints };
        let verdict = judge("a", &copies);
        assert_eq!((verdict.can_restart, verdict.short), (false, 1));
        assert_eq!(verdict.not_counted["b"], "has 2 hints pending on other nodes");
        assert!(judge("b", &copies).can_restart, "what it lacks itself is not asked");
    }

    #[test]
    fn a_node_may_go_if_every_range_keeps_a_majority() {
        for name in ["a", "b", "c", "d"] {
            let verdict = judged(name, &[]);
            assert!(verdict.can_restart && verdict.not_counted.is_empty(), "{verdict:?}");
        }
        let away = || Err("refused".to_owned());
        assert!(judged("a", &[("a", away())]).can_restart, "one that is away may stay away");
        assert!(judged("a", &[("d", away())]).can_restart, "they share no range");
        let verdict = judged("b", &[("d", away())]);
        assert_eq!((verdict.can_restart, verdict.short), (false, 1));
        assert_eq!(verdict.not_counted["d"], "is not responding: refused");
        assert_eq!(judged("b", &[("c", away())]).short, 2);
    }

    #[test]
    fn a_copy_that_is_not_known_to_be_whole_does_not_count() {
        let lost = Counters { partitions_lost: 1, ..Counters::default() };
        for status in [
            StatusResponse { ready: false, ..well() },
            StatusResponse { rebuilding: "a disk".to_owned(), ..well() },
            StatusResponse { counters: Some(lost), ..well() },
            StatusResponse { placement_hash: "another".to_owned(), ..well() },
        ] {
            let verdict = judged("a", &[("b", Ok(status))]);
            assert_eq!((verdict.can_restart, verdict.short), (false, 1), "{verdict:?}");
        }
    }

    #[test]
    fn nobody_may_go_while_the_ring_changes() {
        let live = vec!["1:0a".to_owned(), "2:0b".to_owned()];
        let change = Some(Change { live, ..Change::default() });
        let verdict = judged("a", &[("b", Ok(StatusResponse { change, ..well() }))]);
        assert_eq!((verdict.can_restart, verdict.short), (false, 0));
        assert_eq!(verdict.changing.as_deref(), Some("from version 1 to 2"));
    }

    #[test]
    fn two_replicas_or_one_have_no_majority_without_one_of_them() {
        let mut ring = ring();
        (ring.replicas, ring.homes) = (2, vec![0, 1, 2, 3]);
        let judged = |name: &str, ring: &RingResponse| {
            let (answers, hints) = (Vec::new(), BTreeMap::new());
            judge(name, &Copies { ring: ring.clone(), answers, hints })
        };
        assert_eq!(judged("a", &ring).short, 1);
        ring.homes.pop();
        assert!(!judged("d", &ring).can_restart, "a table that is cut short proves nothing");
    }
}
