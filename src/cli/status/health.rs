//! From what the nodes say to two answers: is everything as it should be, and can another node be
//! lost? A pure function, so that its every branch can be tested.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::Serialize;

use super::builds::Build;
use crate::cli::hints::has_no_room;
use crate::cli::term;
use crate::cli::under_way::UnderWay;
use crate::proto::{MemberStatus, Repair, StatusResponse};

/// What a member's row starts with; the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Grade {
    /// It does not answer, or others cannot reach it.
    Down,
    /// It answers and is not as it should be.
    Impaired,
    /// As it should be.
    Fine,
}

/// A member, as it and the others see it.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// How it is.
    pub grade: Grade,
    /// Its name.
    pub name: String,
    /// Whether it may be home to something.
    pub home: bool,
    /// What is wrong with it, in phrases.
    pub troubles: Vec<String>,
    /// Where clients reach it.
    pub client_address: String,
    /// What it says of itself, if it answers.
    #[serde(rename = "says", serialize_with = "serialize_says")]
    pub status: Option<StatusResponse>,
    /// What it runs, if it answers.
    pub build: Option<Build>,
}

/// What programs are shown of a node's own words.
#[derive(Serialize)]
struct Says<'a> {
    node_id: &'a str,
    version: &'a str,
    ready: bool,
    uptime_ms: u64,
    synced_commit: u64,
    gets: u64,
    puts: u64,
    failures: u64,
    in_flight: u64,
    hints_held: u64,
    hint_bytes: u64,
    hint_bytes_max: u64,
    hints_refused: u64,
    hints_written: u64,
    hints_replayed: u64,
    repairs_sent: u64,
    records_lost: u64,
    store_reads_failed: u64,
    partitions_lost: u64,
}

#[expect(clippy::ref_option, reason = "the signature that serde calls")]
fn serialize_says<S: serde::Serializer>(
    status: &Option<StatusResponse>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let says = status.as_ref().map(|status| {
        let counters = status.counters.unwrap_or_default();
        Says {
            node_id: &status.node_id,
            version: &status.version,
            ready: status.ready,
            uptime_ms: status.uptime_ms,
            synced_commit: status.synced_commit,
            gets: counters.gets,
            puts: counters.puts,
            failures: counters.failures,
            in_flight: counters.in_flight,
            hints_held: counters.hints_held,
            hint_bytes: counters.hint_bytes,
            hint_bytes_max: counters.hint_bytes_max,
            hints_refused: counters.hints_refused,
            hints_written: counters.hints_written,
            hints_replayed: counters.hints_replayed,
            repairs_sent: counters.repairs_sent,
            records_lost: counters.records_lost,
            store_reads_failed: counters.store_reads_failed,
            partitions_lost: counters.partitions_lost,
        }
    });
    says.serialize(serializer)
}

/// The answers.
#[derive(Clone, Debug, Serialize)]
pub struct Health {
    /// Whether everything is as it should be.
    pub fine: bool,
    /// Whether another node can be lost with every key still readable and writable by quorum.
    pub can_lose_another: bool,
    /// The first answer, in a sentence.
    pub summary: String,
    /// The second, in a sentence.
    pub tolerance: String,
    /// The change of the ring that is under way.
    pub change: Option<UnderWay>,
    /// Every member, the worst first.
    pub members: Vec<Row>,
}

/// A member's address with what it answered; none if it did not.
pub type Answers = BTreeMap<String, Option<StatusResponse>>;

/// Judges a cluster by what `asked` and all others that answer say.
#[must_use]
pub fn judge(asked: &StatusResponse, answers: &Answers) -> Health {
    let counts = |member: &&MemberStatus| {
        // Who has left, or was removed, is remembered for a while.
        asked.placement_number == 0 || member.home || member.state == "alive"
    };
    let members = asked.members.iter().filter(counts);
    let mut rows: Vec<Row> = members.map(|member| row(asked, member, answers)).collect();
    rows.sort_by(|a, b| (a.grade, &a.name).cmp(&(b.grade, &b.name)));
    let change = UnderWay::of(asked, answers.values().flatten());
    let (summary, tolerance, can_lose_another) = sentences(asked, &rows, change.as_ref());
    let well = rows.iter().all(|row| row.grade == Grade::Fine);
    let fine = asked.placement_number > 0 && well && change.is_none();
    Health { fine, can_lose_another, summary, tolerance, change, members: rows }
}

fn row(asked: &StatusResponse, member: &MemberStatus, answers: &Answers) -> Row {
    let status = answers.get(&member.client_address).cloned().flatten();
    let mut troubles = Vec::new();
    if member.state != "alive" {
        troubles.push(match member.state.as_str() {
            "unknown" => "never seen".to_owned(),
            state => format!("{state} in gossip"),
        });
    }
    for (watcher, reachable) in views(asked, answers, &member.name) {
        if !reachable {
            troubles.push(format!("{watcher} cannot reach it"));
        }
    }
    let mut grade = if troubles.is_empty() { Grade::Fine } else { Grade::Down };
    match &status {
        None => {
            troubles.push("does not answer".to_owned());
            grade = Grade::Down;
        }
        Some(status) => {
            let own = own_troubles(asked, status);
            if !own.is_empty() || grade == Grade::Down {
                grade = Grade::Impaired;
            }
            troubles.extend(own);
        }
    }
    let (name, client_address) = (member.name.clone(), member.client_address.clone());
    Row { grade, name, home: member.home, troubles, client_address, status, build: None }
}

/// Who sees a member, and whether it can reach it. A node says nothing about itself.
fn views<'a>(
    asked: &'a StatusResponse,
    answers: &'a Answers,
    name: &'a str,
) -> impl Iterator<Item = (&'a str, bool)> {
    let others = answers.values().flatten().filter(|other| other.name != asked.name);
    std::iter::once(asked).chain(others).filter(move |watcher| watcher.name != name).filter_map(
        move |watcher| {
            let member = watcher.members.iter().find(|member| member.name == name)?;
            Some((watcher.name.as_str(), member.reachable))
        },
    )
}

fn own_troubles(asked: &StatusResponse, status: &StatusResponse) -> Vec<String> {
    let mut troubles = Vec::new();
    if !status.ready {
        troubles.push(format!("not ready: {}", status.not_ready_because));
    }
    if status.cluster_id != asked.cluster_id {
        troubles.push(format!("belongs to another cluster ({})", status.cluster_id));
    } else if status.placement_hash != asked.placement_hash {
        troubles.push(format!("has a different placement (version {})", status.placement_number));
    }
    if !status.rebuilding.is_empty() {
        troubles.push(status.rebuilding.clone());
    }
    let counters = status.counters.unwrap_or_default();
    if counters.hints_held > 0 {
        let hints = term::count(counters.hints_held, "hint");
        troubles.push(format!("holds {hints} for other nodes"));
    }
    if has_no_room(counters.hint_bytes, counters.hint_bytes_max) {
        troubles.push("is almost out of space for hints (hints.max_bytes)".to_owned());
    }
    if counters.records_lost > 0 {
        let records = term::count(counters.records_lost, "damaged record");
        troubles.push(format!("found {records} on its disk"));
    }
    if counters.store_reads_failed > 0 {
        let times = term::count(counters.store_reads_failed, "time");
        troubles.push(format!(
            "could not read its disk {times}: if this continues, restart it with an empty data \
             directory to rebuild it from the other replicas"
        ));
    }
    // The sentence of a lost disk says it, and more.
    let rebuilds = |repair: &&Repair| {
        // A node that waits to join is home to nothing yet.
        repair.rebuilding > 0 && repair.partitions > 0 && status.rebuilding.is_empty()
    };
    if let Some(repair) = status.repair.as_ref().filter(rebuilds) {
        let partitions = term::count(repair.partitions, "partition");
        let (left, from) = (term::grouped(repair.rebuilding), repair.waits_for.join(", "));
        troubles.push(format!("is rebuilding {left} of {partitions}, waiting for {from}"));
    }
    troubles
}

fn sentences(
    asked: &StatusResponse,
    rows: &[Row],
    change: Option<&UnderWay>,
) -> (String, String, bool) {
    if asked.placement_number == 0 {
        let because = &asked.not_ready_because;
        return (
            format!("NOT BOOTSTRAPPED: the cluster does not serve requests yet ({because})"),
            "Nothing is stored yet.".to_owned(),
            false,
        );
    }
    let names = |grade: Grade| -> Vec<&str> {
        rows.iter().filter(|row| row.grade == grade).map(|row| row.name.as_str()).collect()
    };
    let (down, impaired) = (names(Grade::Down), names(Grade::Impaired));
    let summary = match (down.is_empty(), impaired.is_empty()) {
        (true, true) if change.is_some() => {
            let way = change.map(UnderWay::way).unwrap_or_default();
            format!(
                "CHANGING: all {} nodes are healthy, and the ring is changing {way}",
                rows.len()
            )
        }
        (true, true) if rows.len() == 1 => "OK: the only node is healthy".to_owned(),
        (true, true) => format!("OK: all {} nodes are healthy", rows.len()),
        (true, false) => format!("DEGRADED: warnings on {}", impaired.join(", ")),
        (false, true) => format!("DEGRADED: down: {}", down.join(", ")),
        (false, false) => {
            format!("DEGRADED: down: {}; warnings on {}", down.join(", "), impaired.join(", "))
        }
    };
    // While N changes, each range has as many homes as the least of the live versions says.
    let ring = asked.change.clone().unwrap_or_default();
    let replicas = if ring.replicas > 0 { ring.replicas } else { asked.replicas } as usize;
    // Where a copy is being rebuilt, no answer of it counts.
    let is_rebuilding = |status: &StatusResponse| {
        !status.rebuilding.is_empty() || status.repair.as_ref().is_some_and(|it| it.rebuilding > 0)
    };
    let cannot_answer = |status: &StatusResponse| !status.ready || is_rebuilding(status);
    let is_out = |row: &&Row| {
        row.home && (row.grade == Grade::Down || row.status.as_ref().is_some_and(cannot_answer))
    };
    // Who was removed is home to something until the ring has changed, and nobody answers for it.
    let removed =
        (ring.members as usize).saturating_sub(rows.iter().filter(|row| row.home).count());
    let out = removed + rows.iter().filter(is_out).count();
    let (tolerance, can_lose) = tolerance(replicas, out);
    (summary, tolerance, can_lose)
}

/// What N replicas of which `out` nodes are not there can bear. In the worst case all of `out` are
/// homes of one key.
fn tolerance(replicas: usize, out: usize) -> (String, bool) {
    let quorum = replicas / 2 + 1;
    let spare = replicas - quorum.min(replicas);
    match out.cmp(&spare) {
        Ordering::Less => {
            let more = spare - out;
            let nodes =
                if more == 1 { "one more node".to_owned() } else { format!("{more} more nodes") };
            let sentence = format!(
                "Yes: {nodes} can fail, and every key stays readable and writable (N = \
                 {replicas}, quorum {quorum})."
            );
            (sentence, true)
        }
        Ordering::Equal if replicas == 1 => {
            let sentence = "No: each key has only one replica (N = 1).";
            (sentence.to_owned(), false)
        }
        Ordering::Equal => {
            let sentence = format!(
                "No: if another node fails, some keys will have fewer than {quorum} of their \
                 {replicas} replicas."
            );
            (sentence, false)
        }
        Ordering::Greater => {
            let nodes = term::count(out as u64, "node");
            let homes = match replicas {
                1 => "have no available replica".to_owned(),
                _ => format!("have fewer than {quorum} of their {replicas} replicas"),
            };
            let them = if out == 1 { "it" } else { "them" };
            let sentence = format!(
                "No: with {nodes} unavailable, some keys already {homes}. No acknowledged write \
                 is lost while the disks are intact: bring {them} back."
            );
            (sentence, false)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{Change, Counters, Left, Wait};

    fn member(name: &str) -> MemberStatus {
        MemberStatus {
            name: name.to_owned(),
            state: "alive".to_owned(),
            reachable: true,
            client_address: name.to_owned(),
            home: true,
            ..MemberStatus::default()
        }
    }

    fn cluster() -> Vec<StatusResponse> {
        let names = ["node-0", "node-1", "node-2"];
        let status = |name: &&str| StatusResponse {
            name: (*name).to_owned(),
            ready: true,
            placement_number: 1,
            replicas: 3,
            members: names.iter().map(|name| member(name)).collect(),
            counters: Some(Counters::default()),
            ..StatusResponse::default()
        };
        names.iter().map(status).collect()
    }

    fn answers(statuses: &[StatusResponse]) -> Answers {
        statuses.iter().map(|status| (status.name.clone(), Some(status.clone()))).collect()
    }

    #[test]
    fn who_rebuilds_its_copies_counts_as_out() {
        let mut cluster = cluster();
        cluster[2].repair = Some(Repair { partitions: 64, rebuilding: 3, ..Repair::default() });
        assert!(!judge(&cluster[0], &answers(&cluster)).can_lose_another);
    }

    #[test]
    fn a_whole_cluster_is_fine_and_can_lose_a_node() {
        let cluster = cluster();
        let health = judge(&cluster[0], &answers(&cluster));
        assert!(health.fine && health.can_lose_another, "{health:?}");
        assert!(health.summary.starts_with("OK"));
        let json = serde_json::to_value(&health).unwrap();
        assert_eq!(json["members"][0]["says"]["ready"], true);
        assert_eq!(json["members"][0]["grade"], "fine");
    }

    #[test]
    fn a_silent_node_is_down_comes_first_and_no_other_can_be_lost() {
        let mut cluster = cluster();
        for status in &mut cluster {
            status.members[2].reachable = false;
        }
        let mut answers = answers(&cluster);
        answers.insert("node-2".to_owned(), None);
        let health = judge(&cluster[0], &answers);
        assert!(!health.fine && !health.can_lose_another);
        assert_eq!(health.members[0].name, "node-2");
        assert_eq!(health.members[0].grade, Grade::Down);
        assert_eq!(health.members[0].troubles.len(), 3, "{:?}", health.members[0].troubles);
        assert!(health.summary.contains("node-2"));
    }

    /// One of the nodes says this of itself.
    fn counting(counters: Counters) -> Health {
        let mut cluster = cluster();
        cluster[1].counters = Some(counters);
        judge(&cluster[0], &answers(&cluster))
    }

    #[test]
    fn a_disk_that_could_not_be_read_is_degraded_and_says_what_to_do() {
        let health = counting(Counters { store_reads_failed: 2, ..Counters::default() });
        assert!(!health.fine && health.can_lose_another);
        let said = &health.members[0].troubles[0];
        assert!(said.contains("could not read its disk 2 times"), "{said}");
        assert!(said.contains("empty data directory"), "{said}");
    }

    #[test]
    fn hints_and_unreadiness_are_degraded() {
        let health = counting(Counters { hints_held: 7, ..Counters::default() });
        assert!(!health.fine && health.can_lose_another);
        assert_eq!(health.members[0].grade, Grade::Impaired);

        let mut cluster = cluster();
        let waits_for = vec!["node-0".to_owned(), "node-2".to_owned()];
        cluster[1].repair =
            Some(Repair { partitions: 64, rebuilding: 12, waits_for, ..Repair::default() });
        let health = judge(&cluster[0], &answers(&cluster));
        let told = "is rebuilding 12 of 64 partitions, waiting for node-0, node-2";
        assert_eq!(health.members[0].troubles, [told]);

        let mut cluster = self::cluster();
        cluster[1].ready = false;
        let health = judge(&cluster[0], &answers(&cluster));
        assert!(!health.fine && !health.can_lose_another);
    }

    #[test]
    fn a_link_that_only_one_node_sees_broken_is_told() {
        let mut cluster = cluster();
        cluster[1].members[2].reachable = false;
        let health = judge(&cluster[0], &answers(&cluster));
        assert!(!health.fine);
        assert_eq!(health.members[0].troubles, ["node-1 cannot reach it"]);
    }

    #[test]
    fn before_the_founding_nothing_is_fine() {
        let mut cluster = cluster();
        cluster[0].placement_number = 0;
        let health = judge(&cluster[0], &answers(&cluster));
        assert!(!health.fine && health.summary.starts_with("NOT BOOTSTRAPPED"));
    }

    #[test]
    fn a_change_under_way_is_not_fine_and_tells_who_holds_it_up() {
        let mut cluster = cluster();
        for status in &mut cluster {
            let left = Some(Left { partitions: 7, ..Left::default() });
            let live = vec!["1:0a".to_owned(), "2:0b".to_owned()];
            let wait = |name: &str, reachable| Wait {
                name: name.to_owned(),
                stage: "sync".to_owned(),
                since_ms: 90_000,
                reachable,
                remedy: "start it".to_owned(),
                ..Wait::default()
            };
            let waits = vec![wait("node-1", true), wait("node-2", false)];
            status.change = Some(Change { live, waits, left, ..Change::default() });
        }
        let health = judge(&cluster[0], &answers(&cluster));
        assert!(!health.fine && health.can_lose_another, "{health:?}");
        assert!(health.summary.starts_with("CHANGING"), "{}", health.summary);
        assert!(health.summary.ends_with("from version 1 to 2"), "{}", health.summary);
        let change = health.change.unwrap();
        assert_eq!(change.left(), "21 partitions to transfer");
        let away: Vec<String> = change.away().collect();
        assert_eq!(away, ["node-2 (sync for 90s, unreachable): start it"]);
    }

    #[test]
    fn who_was_removed_counts_as_out_until_the_ring_has_changed() {
        let mut cluster = cluster();
        let live = vec!["1:0a".to_owned(), "2:0b".to_owned()];
        for status in &mut cluster {
            status.change =
                Some(Change { live: live.clone(), members: 4, replicas: 3, ..Change::default() });
        }
        let health = judge(&cluster[0], &answers(&cluster));
        assert!(!health.can_lose_another, "{health:?}");
    }

    #[test]
    fn while_n_grows_no_more_can_be_lost_than_before() {
        let mut cluster = cluster();
        cluster[0].replicas = 5;
        cluster[0].change = Some(Change { replicas: 3, members: 3, ..Change::default() });
        let health = judge(&cluster[0], &answers(&cluster));
        assert!(health.tolerance.contains("one more node"), "{}", health.tolerance);
    }

    #[test]
    fn who_is_no_member_and_does_not_live_is_not_missed() {
        let mut cluster = cluster();
        let mut stranger = member("node-9");
        (stranger.home, stranger.state, stranger.reachable) = (false, "down".to_owned(), false);
        cluster[0].members.push(stranger);
        let health = judge(&cluster[0], &answers(&cluster));
        assert!(health.fine && health.members.len() == 3, "{health:?}");
        // It is about to join: it is looked at, and nothing that is stored depends on it.
        cluster[0].members[3].state = "alive".to_owned();
        let health = judge(&cluster[0], &answers(&cluster));
        assert!(!health.fine && health.can_lose_another, "{health:?}");
    }

    #[test]
    fn a_lost_disk_is_told_once() {
        let mut cluster = cluster();
        cluster[1].rebuilding = "12 partitions are being rebuilt".to_owned();
        cluster[1].repair = Some(Repair { rebuilding: 12, ..Repair::default() });
        let health = judge(&cluster[0], &answers(&cluster));
        assert_eq!(health.members[0].troubles, ["12 partitions are being rebuilt"]);
    }

    #[test]
    fn what_can_be_lost_follows_from_n() {
        assert!(tolerance(3, 0).1);
        assert!(!tolerance(3, 1).1);
        assert!(!tolerance(3, 2).1);
        assert!(tolerance(5, 1).1);
        assert!(!tolerance(5, 2).1);
        assert!(!tolerance(1, 0).1);
        let (sentence, _) = tolerance(1, 1);
        assert!(
            sentence.starts_with("No: with 1 node unavailable, some keys already have no"),
            "{sentence}"
        );
    }
}
