//! Each checker passes a correct history, and catches a doctored one.

use super::*;
use crate::history::registers::{
    Answer, Call, Condition, Error, Op, Outcome, Purpose, Reply, Request, Response, Setup, Version,
};
use crate::history::testing::{fault, history, of_kind};
use crate::history::{Event, Phase, Settled};
use crate::verdict::{Judged, Verdict};

const SECOND: u64 = 1_000_000;
/// When the final reads begin.
const END: u64 = 100 * SECOND;

/// A history that is written call by call. A key's name begins with its workload.
#[derive(Clone, Default)]
struct Script {
    ops: Vec<Op>,
    faults: Vec<Event>,
    workloads: Vec<Workload>,
    protocol: Protocol,
    /// The group of the next calls.
    group: Group,
}

impl Script {
    /// Adds a call through `n0` that takes 5 µs.
    fn call(mut self, key: &str, t_us: u64, request: Request, response: Response) -> Self {
        let workload = serde_json::from_value(key.into()).unwrap_or(Workload::Probe);
        let purpose = if t_us == END { Purpose::Final } else { Purpose::Load };
        let (op, node, key) = (self.ops.len() as u64, "n0".to_owned(), key.to_owned());
        let call = Call { t_us, op, group: self.group, workload, purpose, node, key, request };
        self.ops.push(Op { call, reply: Some(Reply { t_us: t_us + 5, op, response }) });
        self
    }

    fn edit_last(mut self, edit: impl FnOnce(&mut Op)) -> Self {
        edit(self.ops.last_mut().unwrap());
        self
    }

    fn ends(self, key: &str, version: u64, value: &str) -> Self {
        self.call(key, END, Request::Get, saw(version, value))
    }

    /// Adds a fault whose nodes are down from 10 µs after its beginning.
    fn fault(mut self, kind: &str, nodes: &[&str], from: u64, to: u64) -> Self {
        self.faults = of_kind(kind, fault(nodes, from, to, Some("seen")));
        for event in &mut self.faults {
            if let Event::Fault(held) = event
                && held.phase == Phase::Held
            {
                (held.down_since_us, held.t_us) = (Some(from + 10), to);
            }
        }
        self
    }

    /// Passes the events through JSON, as `check` reads them.
    fn history(&self) -> History {
        let events = self.ops.iter().cloned().flat_map(|op| {
            [Event::RegisterCall(op.call)].into_iter().chain(op.reply.map(Event::RegisterReply))
        });
        let reread = |event| serde_json::from_str(&serde_json::to_string(&event).unwrap()).unwrap();
        let settled = vec![Event::Settled(Settled::default())];
        let mut history = history([events.map(reread).collect(), self.faults.clone(), settled]);
        history.header.nemeses = history.faults.iter().map(|it| it.kind.clone()).collect();
        history.header.registers = Some(Setup {
            protocol: self.protocol,
            workloads: self.workloads.iter().copied().collect(),
            ..crate::registers::Settings::default().setup()
        });
        if self.group != Group::Main {
            let setup = history.header.registers.clone().unwrap();
            history.header.groups =
                vec![(self.group, Setup { protocol: Protocol::Redis, ..setup })];
        }
        history
    }

    fn judgement(&self, id: &str) -> Judgement {
        judge(&self.history()).into_iter().find(|it| it.id == id).unwrap()
    }

    /// The IDs of the checkers that object, apart from R5.
    fn violated(&self) -> String {
        let mut judgements = judge(&self.history());
        judgements.retain(|it| !it.violations.is_empty() && it.id != "R5");
        judgements.iter().map(|it| it.id).collect::<Vec<_>>().join(" ")
    }
}

fn script() -> Script {
    Script::default()
}

fn set(value: &str, ttl_ms: Option<u64>, condition: Option<Condition>) -> Request {
    Request::Set { value: value.to_owned(), ttl_ms, condition }
}

fn claim(value: &str) -> Request {
    set(value, None, Some(Condition::Exists(false)))
}

fn saw(version: u64, value: &str) -> Response {
    Response::Answer(Answer { changed: false, version: Version(version), value: value.to_owned() })
}

fn wrote(version: u64, value: &str) -> Response {
    Response::Answer(Answer { changed: true, version: Version(version), value: value.to_owned() })
}

fn error(outcome: Outcome) -> Response {
    Response::Error(Error::new(outcome, "REASON", ""))
}

/// A counter after this many acknowledged increments, one every 10 µs.
fn counted(count: u64) -> Script {
    let add = |script: Script, n: u64| {
        script.call("counter", n * 10, Request::Increment, wrote(n, &n.to_string()))
    };
    (1..=count).fold(script(), add)
}

#[test]
fn a_stale_read_is_not_linearizable() {
    let written = script().call("mixed", 0, set("a", None, None), wrote(u64::MAX, ""));
    let read = |response| written.clone().call("mixed", 10, Request::Get, response).violated();
    assert_eq!([read(saw(u64::MAX, "a")), read(saw(0, ""))], ["", "R1"]);
    let json = serde_json::to_string(&written.ops[0].reply).unwrap();
    assert!(json.contains("\"version\":\"18446744073709551615\""), "{json}");
}

#[test]
fn a_redis_history_needs_no_versions_but_shows_a_lost_write() {
    let ends = |protocol, (version, value)| {
        let script = Script { protocol, ..script() };
        let script = script.call("mixed", 0, set("a", None, None), wrote(1, ""));
        let swap = set("b", None, Some(Condition::Value("a".to_owned())));
        script.call("mixed", 10, swap, wrote(1, "")).ends("mixed", version, value).violated()
    };
    let finals = [(1, "b"), (1, "a"), (0, "")];
    assert_eq!(finals.map(|last| ends(Protocol::Redis, last)), ["", "R1", "R1"]);
    assert_eq!(ends(Protocol::Grpc, (1, "b")), "R1", "over gRPC, versions must rise");
}

#[test]
fn redis_keys_beside_registers_are_judged_by_themselves() {
    let violated = |group, total: &str| {
        let script = Script { group, ..counted(1).ends("counter", 1, "1") };
        let script = script.call("probe", 20, Request::Increment, wrote(1, "1"));
        let script = script.call("probe", 30, Request::Increment, wrote(1, "2"));
        let script = script.ends("probe", 1, total);
        assert!(script.judgement("R5").violations.is_empty(), "{group:?}");
        script.violated()
    };
    assert_eq!(violated(Group::Redis, "2"), "");
    assert_eq!(violated(Group::Redis, "1"), "K1 K2");
    assert_eq!(violated(Group::Main, "2"), "R1", "over gRPC, versions must still rise");
}

#[test]
fn a_command_that_crosses_a_graceful_close_must_have_no_effect() {
    use Group::{HeldRedis, Redis};
    use Outcome::{Broken, Unknown};
    let restart = "rolling-restart";
    for (group, fault, outcome, timed_out, total, violated) in [
        (HeldRedis, restart, Broken, false, "1", ""),
        (HeldRedis, restart, Broken, false, "2", "K8"),
        (HeldRedis, restart, Broken, true, "1", "K8"),
        (HeldRedis, restart, Unknown, false, "1", "K8"),
        (HeldRedis, "kill", Broken, false, "2", ""),
        (Redis, restart, Broken, false, "1", "K7"),
    ] {
        let error = Error { timed_out, ..Error::new(outcome, "", "") };
        let script = Script { group, ..script() }
            .call("counter", 0, Request::Increment, wrote(1, "1"))
            .fault(fault, &["n0"], 10, 100)
            .call("counter", 20, Request::Increment, Response::Error(error))
            .ends("counter", 1, total);
        assert_eq!(
            script.violated(),
            violated,
            "{group:?} {fault} {outcome:?} {timed_out} {total}"
        );
    }
}

#[test]
fn the_tally_counts_each_write_that_a_failover_dropped() {
    let add = |script: Script, (t_us, count)| {
        script.call("counter", t_us, Request::Increment, wrote(1, count))
    };
    // The new master has only the first increment, and not the claim.
    let script = Script { protocol: Protocol::Sentinel, ..script() };
    let script = [(0, "1"), (10, "2"), (20, "3"), (530, "2")].into_iter().fold(script, add);
    let script = script.call("claim", 30, claim("a"), wrote(1, "")).fault("kill", &["n0"], 40, 600);
    let script = script.ends("counter", 1, "2").ends("claim", 0, "");
    let found = tally(&script.history());
    assert_eq!((found.acknowledged, found.lost), (5, 3));
    assert_eq!(found.fault_outages_us, [("kill".to_owned(), 495)]);
    assert_eq!(script.violated(), "R1 R2 R3");
}

#[test]
fn an_outage_of_sentinel_clients_counts_even_if_it_never_ends() {
    let refused_at = |t_us| {
        let script = Script { protocol: Protocol::Sentinel, ..counted(1) };
        script.call("counter", t_us, Request::Increment, error(Outcome::Known)).violated()
    };
    assert_eq!([refused_at(10 * SECOND), refused_at(11 * SECOND)], ["", "R8"]);
}

#[test]
fn a_value_may_expire_early_only_if_clocks_jump() {
    let written = script().call("mixed", 0, set("a", Some(50), None), wrote(1, ""));
    let gone = |t_us| written.clone().call("mixed", t_us, Request::Get, saw(0, ""));
    assert_eq!([gone(50_000).violated(), gone(40_000).violated()], ["", "R1"]);
    assert_eq!(gone(40_000).fault("clock-jump", &[], 0, SECOND).violated(), "");
}

#[test]
fn a_write_without_an_answer_cannot_take_effect_once_it_is_settled() {
    let surfaces = |outcome, absent_at| {
        let script = script().call("mixed", 0, set("a", None, None), error(outcome));
        script.call("mixed", absent_at, Request::Get, saw(0, "")).ends("mixed", 1, "a")
    };
    assert_eq!(surfaces(Outcome::Unknown, 10).violated(), "R1");
    // A broken call is settled only after its deadline, which a frozen node counts from its return.
    assert_eq!(surfaces(Outcome::Broken, 2 * SECOND).violated(), "");
    let late = surfaces(Outcome::Broken, 4 * SECOND);
    assert_eq!(late.violated(), "R1");
    assert_eq!(late.fault("pause", &["n0"], 0, 2 * SECOND).violated(), "");
}

#[test]
fn undecided_histories_are_counted_and_make_the_run_inconclusive() {
    let add =
        |script: Script, _| script.call("counter", 0, Request::Increment, error(Outcome::Broken));
    let judgement = (0..200).fold(script(), add).ends("counter", 9, "7").judgement("R1");
    assert_eq!((judgement.judged, judgement.open, judgement.inconclusive.len()), (0, 1, 1));
}

#[test]
fn a_total_lies_between_the_acknowledged_and_the_possible_increments() {
    let script = counted(2).call("counter", 30, Request::Increment, error(Outcome::Unknown));
    let script = script.call("counter", 40, Request::Increment, error(Outcome::Known));
    let end = |total: u64| script.clone().ends("counter", total, &total.to_string());
    assert_eq!([1, 2, 3, 4].map(|total| end(total).violated()), ["R1 R2", "", "", "R1 R2"]);
    assert!(end(1).judgement("R2").violations[0].lost);
    assert_eq!(script.ends("counter", 3, "three").violated(), "R1 R2");
}

#[test]
fn no_number_is_counted_twice_or_taken_back() {
    let swap = |value| set(value, None, Some(Condition::Version(Version(2))));
    let second = |request, response| {
        counted(2).call("counter", 30, request, response).ends("counter", 3, "3").violated()
    };
    assert_eq!(second(swap("3"), wrote(3, "")), "");
    assert_eq!(second(swap("2"), wrote(3, "")), "R1 R2");
    assert_eq!(second(Request::Increment, wrote(3, "2")), "R1 R2");
    assert_eq!(second(Request::Increment, wrote(3, "4")), "R1 R2");
}

#[test]
fn a_claim_has_one_winner_whose_value_stays() {
    let contest = |first, second, (version, owner)| {
        let script = script().call("claim", 0, claim("a"), first);
        script.call("claim", 1, claim("b"), second).ends("claim", version, owner).violated()
    };
    assert_eq!(contest(wrote(1, ""), saw(1, "a"), (1, "a")), "");
    assert_eq!(contest(error(Outcome::Unknown), saw(1, "a"), (1, "a")), "");
    assert_eq!(contest(wrote(1, ""), wrote(2, ""), (1, "a")), "R1 R3");
    assert_eq!(contest(wrote(1, ""), saw(1, "a"), (0, "")), "R1 R3");
    assert_eq!(contest(wrote(1, ""), error(Outcome::Unknown), (2, "b")), "R1 R3");
    assert_eq!(contest(error(Outcome::Unknown), saw(1, "a"), (0, "")), "R1 R3");
    assert_eq!(contest(error(Outcome::Unknown), saw(2, "b"), (2, "b")), "R1 R3");
}

#[test]
fn a_write_with_a_known_outcome_is_never_seen() {
    let seen = |outcome| {
        let script = script().call("mixed", 0, set("a", None, None), error(outcome));
        script.ends("mixed", 1, "a").violated()
    };
    let outcomes = [Outcome::Known, Outcome::NotSent, Outcome::Unknown, Outcome::Broken];
    assert_eq!(outcomes.map(seen), ["R1 R4", "R1 R4", "", ""]);
}

#[test]
fn calls_may_fail_only_through_a_faulty_node_or_without_a_quorum() {
    let unread = counted(30).call("counter", 1000, Request::Get, error(Outcome::Known));
    let failed = unread.clone().ends("counter", 30, "30");
    let violations = |nodes: &[&str]| {
        failed.clone().fault("kill", nodes, 900, 1100).judgement("R5").violations.len()
    };
    assert_eq!([&["n0"][..], &["n1", "n2"], &["n1"]].map(violations), [0, 0, 1]);
    let found = unread.fault("kill", &["n0"], 900, 1100).judgement("R5").violations;
    assert!(found.len() == 1 && found[0].what.contains("could not be read"), "{found:?}");
}

#[test]
fn a_run_with_few_successes_is_inconclusive() {
    let verdict = |count: u64, refused: u64| {
        let refuse =
            |script: Script, _| script.call("counter", SECOND, Request::Get, error(Outcome::Known));
        let script = (0..refused).fold(counted(count), refuse);
        let script = script.ends("counter", count, &count.to_string());
        let script = script.fault("kill", &["n1", "n2"], SECOND - 1, 2 * SECOND);
        let mut history = Script { workloads: vec![Workload::Counter], ..script }.history();
        let ordinary = [
            crate::history::testing::write(0, "set/a", "1@set/a", 0, 9),
            crate::history::testing::last("set/a", &["1@set/a"]),
        ];
        let ordinary = crate::history::testing::history(ordinary);
        (history.ops, history.finals) = (ordinary.ops, ordinary.finals);
        Judged::of(&history).verdict
    };
    assert_eq!(verdict(20, 20), Verdict::Pass);
    assert_eq!([verdict(19, 0), verdict(20, 21)], [Verdict::Invalid; 2]);
}

#[test]
fn a_probe_is_timed_from_its_first_call_to_its_success() {
    let retried = |kind, node, sent: u64, took: u64| {
        let script = Script { workloads: vec![Workload::Probe], ..script() };
        let script = script.call("probe", sent, Request::Increment, error(Outcome::Known));
        let script = script.call("probe", sent + took - 5, Request::Increment, wrote(1, "1"));
        let script = script.edit_last(|op| op.call.purpose = Purpose::RetryOf(0));
        script.fault(kind, &[node], 0, 9 * SECOND)
    };
    let judgement = retried("kill", "n1", 10, 500_000).judgement("R6");
    assert_eq!((judgement.violations.len(), judgement.figures["kill_writes_max_us"]), (0, 500_000));
    assert_eq!(judgement.inconclusive.len(), 2, "one probe is too few");
    assert_eq!(retried("kill", "n1", 10, 500_001).violated(), "R6");
    assert_eq!(retried("pause", "n1", 10, 2 * SECOND).violated(), "");
    assert_eq!(retried("pause", "n1", 10, 2 * SECOND + 1).violated(), "R6");
    // It was sent before the node was down, or through that node.
    assert_eq!(retried("kill", "n1", 9, SECOND).violated(), "");
    assert_eq!(retried("kill", "n0", 10, SECOND).violated(), "");
    let mut never = retried("kill", "n1", 10, 100);
    never.ops.pop();
    assert_eq!(never.violated(), "R6");
}

#[test]
fn a_rolling_restart_may_refuse_calls_but_not_break_them() {
    let during = |outcome| {
        let script = script().call("counter", 10, Request::Increment, error(outcome));
        script.fault("rolling-restart", &["n0"], 0, SECOND).violated()
    };
    let outcomes = [Outcome::Known, Outcome::NotSent, Outcome::Unknown, Outcome::Broken];
    assert_eq!(outcomes.map(during), ["", "", "R7", "R7"]);
}

#[test]
fn a_restart_is_blamed_only_for_errors_that_the_machine_does_not_explain() {
    use Outcome::{Broken, Unknown};
    for (group, id) in [(Group::Main, "R7"), (Group::Redis, "K7"), (Group::HeldRedis, "K8")] {
        // A read in each of 80 seconds, of which the last 40 have a restart. Some writes fail.
        let run = |quiet: u64, restarting: u64, outcome| {
            let mut script = Script { group, ..script() };
            for second in 0..80 {
                let t_us = second * SECOND + 100;
                script = script.call("counter", t_us, Request::Get, saw(0, ""));
                let outcome = if second < 40 { Unknown } else { outcome };
                if second < quiet || (40..40 + restarting).contains(&second) {
                    let error = Error { timed_out: true, ..Error::new(outcome, "", "") };
                    script = script.call(
                        "counter",
                        t_us + 10,
                        Request::Increment,
                        Response::Error(error),
                    );
                }
            }
            let script = script.fault("rolling-restart", &["n0"], 40 * SECOND, 80 * SECOND);
            let script = script.ends("counter", 0, "");
            let warnings = Judged::of(&script.history()).warnings;
            let found = script.judgement(id).violations.into_iter();
            let blamed = found.filter(|it| it.key == "counter").count();
            (blamed, warnings.iter().any(|it| it.starts_with(id)))
        };
        assert_eq!(run(0, 1, Unknown), (1, false), "{id}: the machine is idle");
        assert_eq!(run(3, 5, Unknown), (0, true), "{id}: the machine is busy");
        assert_eq!(run(3, 20, Unknown), (20, false), "{id}: far more than without a fault");
        assert_eq!(run(3, 1, Broken), (1, false), "{id}: another error");
    }
}
