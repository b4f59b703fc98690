//! Real runs of the harness against real processes.

#[path = "../../src/target/loop_devices.rs"]
mod loop_devices;
#[path = "../../src/target/ports.rs"]
mod ports;

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use loop_devices::can_test_power_cuts;

use crate::program::harness;

const POWER_CUT: &str = include_str!("../../scenarios/power-cut.toml");
const POWER_CUT_ONE_NODE: &str = include_str!("../../scenarios/power-cut-one-node.toml");

/// A kubectl for a cluster with one pod, which is a process here. The first forward of a run starts it, on the
/// data that it has; it outlives the forwards, and ends after a minute. Once it was deleted it has another uid, and runs on.
/// What is run in the pod is run beside it.
const KUBECTL: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
case "$*" in
  *restartCount*) echo "$(cat uid) 0" ;;
  *Ready*) echo True ;;
  *".args}"*) echo '["serve", "--config", "node.toml"]' ;;
  *" exec "*)
    while [ "$1" != -- ]; do shift; done
    shift 2
    exec "$COTERIE" "$@" ;;
  *"get pods"*) echo pod-0 ;;
  *metadata.uid*) cat uid ;;
  *"delete pod"*) echo another > uid ;;
  *port-forward*)
    port=$(cat port)
    if [ "$(cat harness)" != "$PPID" ]; then
      echo "$PPID" > harness
      sh ./end
      sleep 60 | sh -c 'echo "kill -9 $$; sleep 0.5" > end; exec "$0" "$@"' "$COTERIE" \
        serve --exit-with-parent --config node.toml --set "listen.client=127.0.0.1:$port" > log 2>&1 &
    fi
    echo "Forwarding from 127.0.0.1:$port -> 7400"
    exec sleep 60 ;;
esac
"#;

/// The binary under test, which `cargo test --workspace` has built beside this one.
fn coterie() -> PathBuf {
    let program = harness().with_file_name("coterie");
    if !program.is_file() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut build = Command::new(env!("CARGO"));
        let built = build.args(["build", "--package", "coterie", "--bin", "coterie"]);
        assert!(built.current_dir(root).status().unwrap().success(), "cannot build coterie");
    }
    program
}

struct Run {
    directory: tempfile::TempDir,
}

impl Run {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    /// Runs a scenario that stands here, with more flags.
    fn scenario(&self, text: &str, program: &Path, more: &[&str]) -> Output {
        let mut command = self.command(text);
        command.arg("--program").arg(program).args(more).output().unwrap()
    }

    fn command(&self, text: &str) -> Command {
        std::fs::write(self.path("scenario.toml"), text).unwrap();
        let mut command = Command::new(harness());
        command.arg("run").arg(self.path("scenario.toml")).args(["--seed", "7"]);
        command.arg("--report").arg(self.path("report.html"));
        command.arg("--history").arg(self.path("history.ndjson"));
        command
    }

    /// Whether a loop device holds a file of this run.
    fn has_loop_device(&self) -> bool {
        let directory = self.directory.path().canonicalize().unwrap();
        std::fs::read_dir("/sys/block").unwrap().any(|device| {
            let backing = std::fs::read_to_string(device.unwrap().path().join("loop/backing_file"));
            backing.is_ok_and(|file| Path::new(&file).starts_with(&directory))
        })
    }

    fn check(&self) -> Output {
        let mut command = Command::new(harness());
        command.arg("check").arg(self.path("history.ndjson"));
        command.arg("--report").arg(self.path("again.html")).output().unwrap()
    }
}

/// A cluster of one pod that is there before a run, and after it.
struct Kept {
    run: Run,
    _ports: ports::Ports,
}

impl Kept {
    fn new() -> Self {
        let run = Run::new();
        let ports = ports::Ports::reserve(1).unwrap();
        let [internal, admin] = [1, 2].map(|at| format!("127.0.0.1:{}", ports.clients[0] + at));
        let settings = format!(
            "[node]\nname = 'pod-0'\ndata = 'data'\n[listen]\ninternal = '{internal}'\n\
             admin = '{admin}'\n[bootstrap]\nexpect = 1\nautomatic = true\n\
             [replication]\nreplicas = 1\n[anti_entropy]\ninterval = '7s'\n"
        );
        for (name, text) in [
            ("script", KUBECTL),
            ("node.toml", settings.as_str()),
            ("uid", "one"),
            ("port", ports.clients[0].to_string().as_str()),
            ("harness", ""),
            ("end", ""),
        ] {
            std::fs::write(run.path(name), text).unwrap();
        }
        // Another process writes what will be run: nobody here may have it open for writing then.
        let mut copy = Command::new("install");
        copy.args(["-m", "755"]).arg(run.path("script")).arg(run.path("kubectl"));
        assert!(copy.status().unwrap().success());
        Self { run, _ports: ports }
    }

    fn scenario(&self, seconds: u32, faults: &str) -> Output {
        let text = "about = 'x'\ntarget = 'kubernetes'\nnodes = 1\nclients = 20\nrate = 1000\n";
        let path = std::env::var("PATH").unwrap();
        let path = format!("{}:{path}", self.run.directory.path().display());
        let mut command = self.run.command(&format!("{text}seconds = {seconds}\n{faults}"));
        command.env("PATH", path).env("COTERIE", coterie()).output().unwrap()
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        let _ = Command::new("sh").arg(self.run.path("end")).status();
    }
}

fn said(output: &Output) -> String {
    let (out, err) = (&output.stdout, &output.stderr);
    format!("{}{}", String::from_utf8_lossy(out), String::from_utf8_lossy(err))
}

#[test]
fn a_cluster_that_is_killed_and_paused_in_mid_load_loses_nothing() {
    let run = Run::new();
    // The pause comes first, because it outlasts a client's attempt and takes little time to heal.
    let short = "about = 'x'\ntarget = 'local'\nnodes = 3\nseconds = 7\nclients = 20\nrate = 300\n\
                 [[nemesis]]\nfault = 'pause'\nfor = '1700ms'\npause = '100ms'\n\
                 [[nemesis]]\nfault = 'kill'\nfor = '500ms'\npause = '100ms'\n";
    let output = run.scenario(short, &coterie(), &["--range-deletes"]);
    let text = said(&output);
    assert_eq!(output.status.code(), Some(0), "{text}");
    for seen in [
        "was killed with SIGKILL",
        "did not respond for",
        "C9  held",
        "C10  held",
        "C11  held",
        "G1  held",
        "G2  held",
        "G3  held",
        "G5  held",
        "G6  held",
        "T1  held",
        "T2  held",
        "VERDICT: PASS",
        "lost          0 keys",
    ] {
        assert!(text.contains(seen), "`{seen}` is not in:\n{text}");
    }
    assert!(text.contains("  handoff  ") && !text.contains(" 0 hints replayed"), "{text}");
    let report = run.read("report.html");
    assert!(report.contains("<p class=\"word\">PASS</p>") && report.contains("--seed 7"));
    assert!(report.contains(">default</td>") && report.contains(">sloppy</td>"));

    // The history alone leads to the same verdict, and to the same report.
    let again = run.check();
    assert_eq!(again.status.code(), Some(0), "{}", said(&again));
    assert_eq!(run.read("again.html"), report);

    // Without the last read of a key the same history tells of a loss, and the report names the key.
    let history = run.read("history.ndjson");
    let key = history
        .lines()
        .filter(|line| line.contains("\"final\""))
        .filter_map(|line| line.split("\"key\":\"").nth(1)?.split('"').next())
        .find(|key| key.starts_with("cart/"))
        .unwrap()
        .to_owned();
    let gone = |line: &&str| !(line.contains("\"final\"") && line.contains(&format!("\"{key}\"")));
    let rest: Vec<&str> = history.lines().filter(gone).collect();
    std::fs::write(run.path("history.ndjson"), rest.join("\n")).unwrap();
    let lost = run.check();
    assert_eq!(lost.status.code(), Some(1), "{}", said(&lost));
    assert!(run.read("again.html").contains(&format!("<code>{key}</code>")));
}

#[test]
#[ignore = "long soak: takes over 25 s"]
fn registers_stay_linearizable_through_a_pause_a_kill_and_a_wipe() {
    let _alone = alone();
    let run = Run::new();
    // Other tests share the machine, so this one does not limit failed calls.
    let short = "about = 'x'\ntarget = 'local'\nnodes = 3\nseconds = 8\nclients = 4\nrate = 40\n\
                 [registers]\nfailed_percent = 100\n\
                 [[nemesis]]\nfault = 'pause'\nfor = '1200ms'\npause = '100ms'\n\
                 [[nemesis]]\nfault = 'kill'\nfor = '500ms'\npause = '100ms'\n\
                 [[nemesis]]\nfault = 'wipe'\nfor = '0s'\npause = '100ms'\n";
    let json = run.path("verdict.json");
    let output = run.scenario(short, &coterie(), &["--json", json.to_str().unwrap()]);
    let text = said(&output);
    assert_eq!(output.status.code(), Some(0), "{text}");
    for seen in ["SIGSTOP", "SIGKILL", "R1  held", "R2  held", "R3  held", "R4  held", "R5  held"] {
        assert!(text.contains(seen), "`{seen}` is not in:\n{text}");
    }
    let verdict: serde_json::Value = serde_json::from_str(&run.read("verdict.json")).unwrap();
    let counters = verdict["invariants"].as_array().unwrap().iter().find(|it| it["id"] == "R2");
    assert_eq!(verdict["verdict"], "pass");
    assert!(counters.unwrap()["figures"]["acknowledged"].as_u64() > Some(0), "{verdict}");

    // The same history fails if every contender is told that it has won.
    let mut claims = std::collections::HashSet::new();
    let mut doctored = Vec::new();
    for line in run.read("history.ndjson").lines() {
        let mut event: serde_json::Value = serde_json::from_str(line).unwrap();
        if event["workload"] == "claim" && event["purpose"] == "load" {
            claims.insert(event["op"].as_u64());
        } else if event["answer"].is_object() && claims.contains(&event["op"].as_u64()) {
            event["answer"]["changed"] = true.into();
        }
        doctored.push(event.to_string());
    }
    std::fs::write(run.path("history.ndjson"), doctored.join("\n")).unwrap();
    let output = run.check();
    let text = said(&output);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("R1  VIOLATED") && text.contains("R3  VIOLATED"), "{text}");
}

#[test]
#[ignore = "long soak: a chaos run with several faults"]
fn sentinel_clients_stay_linearizable_when_their_master_is_frozen_and_killed() {
    let run = Run::new();
    // Other tests share the machine, so this one does not limit failed calls.
    let short = "about = 'x'\ntarget = 'local'\nnodes = 3\nseconds = 11\nclients = 4\nrate = 40\n\
                 order = 'once'\n\
                 [registers]\nprotocol = 'sentinel'\ntimeout = '1s'\nfailed_percent = 100\n\
                 [[nemesis]]\nfault = 'pause'\nfor = '3s'\npause = '500ms'\n\
                 [[nemesis]]\nfault = 'kill'\nfor = '500ms'\npause = '100ms'\n";
    let output = run.scenario(short, &coterie(), &[]);
    let text = said(&output);
    assert_eq!(output.status.code(), Some(0), "{text}");
    for seen in ["SIGSTOP", "SIGKILL", "R1  held", "R2  held", "R3  held", "R8  held, 2 checked"] {
        assert!(text.contains(seen), "`{seen}` is not in:\n{text}");
    }

    // The clients left the frozen node. On a busy machine, further timeouts can bring them back to it.
    let history = run.read("history.ndjson");
    let events = history.lines().map(|line| serde_json::from_str(line).unwrap());
    let mut events: Vec<serde_json::Value> = events.collect();
    let hit: Vec<_> = events.iter().filter(|it| it["phase"] == "begin").collect();
    let between = events.iter().skip_while(|it| *it != hit[0]).take_while(|it| *it != hit[1]);
    let mut calls = between.filter(|it| it["event"] == "register_call");
    assert!(calls.any(|it| it["node"] != hit[0]["nodes"][0]), "{text}");

    // The same history fails if a counter ends at 1.
    let read = events.iter().find(|it| it["purpose"] == "final" && it["workload"] == "counter");
    let op = read.unwrap()["op"].clone();
    let reply = events.iter_mut().rfind(|it| it["event"] == "register_reply" && it["op"] == op);
    reply.unwrap()["answer"]["value"] = "1".into();
    let lines: Vec<_> = events.iter().map(ToString::to_string).collect();
    std::fs::write(run.path("history.ndjson"), lines.join("\n")).unwrap();
    let text = said(&run.check());
    assert!(text.contains("R1  VIOLATED") && text.contains("writes were lost"), "{text}");
}

/// Debug builds of the store can be told to make a classic mistake: here, to send a lone sibling, which its receiver takes for all
/// that there is.
#[test]
fn a_store_that_loses_writes_fails_and_the_keys_are_named() {
    let run = Run::new();
    // It loses only what is written at the same time: clients that never rest see to that.
    let mut command = run.command(
        "about = 'Many clients add to few carts.'\ntarget = 'local'\nnodes = 3\nseconds = 4\n\
         rate = 5000\nworkloads = { cart = 1 }\n\
         [[nemesis]]\nfault = 'kill'\nfor = '1s'\npause = '200ms'\n",
    );
    command.arg("--program").arg(coterie());
    let output = command.env("COTERIE_SEEDED_DEFECT", "LoneSibling").output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", said(&output));
    let report = run.read("report.html");
    assert!(report.contains("<p class=\"word\">FAIL</p>") && report.contains("<code>cart/"));
}

#[test]
#[ignore = "long soak: a chaos run"]
fn a_store_that_hides_a_concurrent_update_breaks_the_rule_for_default_reads() {
    let run = Run::new();
    let mut command = run.command(
        "about = 'x'\ntarget = 'local'\nnodes = 3\nseconds = 3\nworkloads = { mixed = 1 }\n",
    );
    command.arg("--program").arg(coterie());
    let output = command.env("COTERIE_SEEDED_DEFECT", "HideConflict").output().unwrap();
    let text = said(&output);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("C10  VIOLATED") && text.contains("without the update"), "{text}");
}

#[test]
#[ignore = "long soak: takes over 25 s"]
fn a_backup_taken_during_a_kill_restores_every_earlier_write() {
    let _alone = alone();
    let run = Run::new();
    let short = "about = 'x'\ntarget = 'local'\nnodes = 3\nseconds = 3\nclients = 20\nrate = 300\n\
                 [[nemesis]]\nfault = 'backup'\nfor = '0s'\npause = '0s'\n";
    let output = run.scenario(short, &coterie(), &[]);
    let text = said(&output);
    assert_eq!(output.status.code(), Some(0), "{text}");
    assert!(text.contains("SIGKILL during the backup") && text.contains("B1  held"), "{text}");

    // The same history fails if the restore lacks the new keys.
    let history = run.read("history.ndjson");
    let lacking = history.lines().map(|line| {
        let mut event: serde_json::Value = serde_json::from_str(line).unwrap();
        if event["event"] == "restored" && line.contains("\"set/") {
            event["values"] = serde_json::json!([]);
        }
        format!("{event}\n")
    });
    std::fs::write(run.path("history.ndjson"), lacking.collect::<String>()).unwrap();
    let lost = run.check();
    let text = said(&lost);
    assert!(lost.status.code() == Some(1) && text.contains("B1  VIOLATED"), "{text}");
}

#[test]
#[ignore = "long soak: takes over 25 s"]
fn the_kill_scenario_restores_every_backup_with_the_right_totals() {
    let _alone = alone();
    let run = Run::new();
    // Two kills happen, however slow the machine is.
    let kill = include_str!("../../scenarios/kill.toml");
    let scenario = format!("order = 'once'\n{kill}[[nemesis]]\nfault = 'kill'\n");
    let output = run.scenario(&scenario, &coterie(), &["--seconds", "5", "--rate", "300"]);
    let text = said(&output);
    assert_eq!(output.status.code(), Some(0), "{text}");
    assert!(text.contains("B2  held, 8 checked") && text.contains("2 backups were"), "{text}");

    // The same history fails if the second backup has the books of the first.
    let history = run.read("history.ndjson");
    let mut first = None;
    let torn = history.lines().map(|line| {
        let mut event: serde_json::Value = serde_json::from_str(line).unwrap();
        if event["event"] == "restore" {
            let first = first.get_or_insert_with(|| event["banks"].clone());
            for (name, bank) in event["banks"].as_object_mut().unwrap() {
                bank["book"] = first[name]["book"].clone();
            }
        }
        format!("{event}\n")
    });
    std::fs::write(run.path("history.ndjson"), torn.collect::<String>()).unwrap();
    let output = run.check();
    let text = said(&output);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("B2  VIOLATED") && text.contains("backup 2 has the book"), "{text}");
}

#[test]
#[ignore = "long soak: fills three volumes of 900 MiB"]
fn a_cluster_whose_volumes_fill_up_restarts_and_recovers_by_itself() {
    let _alone = alone();
    let scenario = include_str!("../../scenarios/full-volumes.toml");
    let output = Run::new().scenario(scenario, &coterie(), &[]);
    let text = said(&output);
    assert_eq!(output.status.code(), Some(0), "{text}");
    for seen in ["after a start without a free byte", "writing resumed", "C9  held", "F1  held"] {
        assert!(text.contains(seen), "`{seen}` is not in:\n{text}");
    }
}

#[test]
#[ignore = "long soak: needs root and loop devices"]
fn a_power_cut_of_all_nodes_loses_writes_only_with_buffered_durability() {
    if !can_test_power_cuts() {
        return;
    }
    let _alone = alone();
    // A background sync just before a cut saves the buffered writes, so the scenario's three cuts
    // may lose no new key. Each cut happens once, however slow the machine is.
    let cut = "[[nemesis]]\nfault = 'power-cut'\nfor = '200ms'\npause = '1s'\n\
               idle_registers = '700ms'\n";
    let scenario = format!("order = 'once'\n{POWER_CUT}{}", cut.repeat(4));
    for (durability, code, expected) in [
        ("fsync", 0, &["C1  held", "R1  held", "R2  held", "T2  held", "lost          0 keys"][..]),
        ("buffered", 1, &["C1  VIOLATED", "R1  held", "R2  held", "acknowledged writes were lost"]),
    ] {
        let flags = ["--durability", durability, "--seconds", "5"];
        let output = Run::new().scenario(&scenario, &coterie(), &flags);
        let text = said(&output);
        assert_eq!(output.status.code(), Some(code), "{text}");
        assert_eq!(text.matches("3 nodes lost power").count(), 7, "{text}");
        for seen in expected {
            assert!(text.contains(seen), "`{seen}` is not in:\n{text}");
        }
    }
}

#[test]
#[ignore = "long soak: needs root and loop devices"]
fn both_power_cut_scenarios_fail_for_nodes_that_acknowledge_one_sync_early() {
    if !can_test_power_cuts() {
        return;
    }
    let _alone = alone();
    let run = Run::new();
    let (library, program) = (run.path("early_sync.so"), run.path("hasty-coterie"));
    std::fs::write(run.path("early_sync.c"), include_str!("early_sync.c")).unwrap();
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", "-pthread", "-o"]).arg(&library);
    assert!(compile.arg(run.path("early_sync.c")).arg("-ldl").status().unwrap().success());
    let script = "#!/bin/sh\nLD_PRELOAD=\"$EARLY_SYNC:$LD_PRELOAD\" exec \"$COTERIE\" \"$@\"\n";
    std::fs::write(run.path("script"), script).unwrap();
    let mut copy = Command::new("install");
    assert!(
        copy.args(["-m", "755"]).arg(run.path("script")).arg(&program).status().unwrap().success()
    );

    // Each cut happens once, however slow the machine is. A background commit can use up the one
    // early acknowledgement of a node, so one cut may not be enough.
    let cut = "[[nemesis]]\nfault = 'power-cut'\nfor = '0s'\npause = '1s'\n\
               idle_registers = '700ms'\nhung_syncs = '400ms'\n";
    let three_nodes = format!("{POWER_CUT}{}", cut.repeat(4));
    let one_node = format!("{POWER_CUT_ONE_NODE}{}", cut.repeat(2));
    for (scenario, program, code, expected) in [
        (three_nodes.as_str(), &program, 1, "acknowledged writes were lost"),
        (one_node.as_str(), &program, 1, "C1  VIOLATED"),
        (POWER_CUT_ONE_NODE, &coterie(), 0, "C1  held"),
    ] {
        let mut command = run.command(&format!("order = 'once'\n{scenario}"));
        command.args(["--seconds", "3", "--program"]).arg(program);
        let output =
            command.env("EARLY_SYNC", &library).env("COTERIE", coterie()).output().unwrap();
        let text = said(&output);
        assert_eq!(output.status.code(), Some(code), "{text}");
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
#[ignore = "long soak: needs root and loop devices"]
fn an_interrupted_or_killed_harness_releases_its_loop_device() {
    if !can_test_power_cuts() {
        return;
    }
    let _alone = alone();
    for signal in ["INT", "KILL"] {
        let run = Run::new();
        let mut command = run.command(POWER_CUT);
        command.arg("--program").arg(coterie()).arg("--keep").arg(run.path("kept"));
        let mut harness = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut lines = BufReader::new(harness.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains("3 nodes,")), "the cluster did not start");
        let was_attached = run.has_loop_device();
        let kill = format!("kill -{signal} {}", harness.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
        harness.wait().unwrap();
        assert!(was_attached);
        // The kernel detaches the device only after its last mount is gone.
        let deadline = Instant::now() + Duration::from_secs(60);
        while run.has_loop_device() {
            assert!(Instant::now() < deadline, "a loop device is left after SIG{signal}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

#[test]
fn a_machine_that_cannot_cut_the_power_says_what_it_lacks() {
    let run = Run::new();
    let mut command = run.command(POWER_CUT);
    // Even root then lacks the tools.
    command.env("PATH", run.path("empty")).arg("--program").arg(coterie());
    let output = command.output().unwrap();
    let text = said(&output);
    assert_eq!(output.status.code(), Some(2), "{text}");
    let reasons = ["requires Linux", "requires root", "loop devices are not available"];
    assert!(reasons.iter().any(|reason| text.contains(reason)), "{text}");
}

#[test]
#[ignore = "long soak: takes over 25 s"]
fn a_secured_cluster_loses_nothing_in_a_kill_and_a_restore() {
    let _alone = alone();
    let short = "about = 'x'\ntarget = 'local'\nnodes = 3\nseconds = 3\nclients = 20\nrate = 300\n\
                 [[nemesis]]\nfault = 'backup'\nfor = '0s'\npause = '0s'\n";
    let output = Run::new().scenario(short, &coterie(), &["--secure"]);
    let text = said(&output);
    assert_eq!(output.status.code(), Some(0), "{text}");
    for seen in ["3 secured nodes", "SIGKILL during the backup", "C9  held", "B1  held", "--secure"]
    {
        assert!(text.contains(seen), "`{seen}` is not in:\n{text}");
    }
}

#[test]
#[ignore = "long soak: takes over 25 s"]
fn enabling_security_and_rotating_every_secret_fails_no_request() {
    let _alone = alone();
    let short = "about = 'x'\ntarget = 'local'\nnodes = 3\nseconds = 6\nclients = 10\nrate = 150\n\
                 limits = { failed_percent = 0.0 }\n\
                 [registers]\nredis_keys = true\n\
                 [[nemesis]]\nfault = 'enable-security'\nfor = '0s'\npause = '200ms'\n\
                 [[nemesis]]\nfault = 'rotate-secrets'\nfor = '2s'\npause = '0s'\n";
    let output = Run::new().scenario(short, &coterie(), &[]);
    let text = said(&output);
    assert_eq!(output.status.code(), Some(0), "{text}");
    for seen in [
        "every node enforces security",
        "client certificate are denied",
        "availability  0 of",
        "K1  held",
    ] {
        assert!(text.contains(seen), "`{seen}` is not in:\n{text}");
    }
}

#[test]
#[ignore = "long soak: two chaos runs"]
fn what_an_earlier_run_has_left_in_a_cluster_is_not_taken_for_this_ones() {
    let cluster = Kept::new();
    for run in ["first", "second"] {
        // The pod starts during the run, and every workload needs several requests after that.
        let output = cluster.scenario(5, "");
        let log = cluster.run.read("log");
        assert_eq!(output.status.code(), Some(0), "{run}: {}\n{log}", said(&output));
    }
}

#[test]
fn how_often_pods_compare_their_copies_is_learnt_from_their_own_settings() {
    let text = said(&Kept::new().scenario(1, ""));
    assert!(text.contains("anti-entropy runs every 7s"), "{text}");
}

#[test]
fn a_pod_that_is_replaced_while_its_process_runs_on_makes_the_run_invalid() {
    let output =
        Kept::new().scenario(3, "[[nemesis]]\nfault = 'kill'\nfor = '500ms'\npause = '0s'\n");
    let text = said(&output);
    assert_eq!(output.status.code(), Some(3), "{text}");
    assert!(text.contains("stop: pod-0") && !text.contains("kill: pod-0"), "{text}");
    assert!(
        text.contains("pod pod-0 was replaced") && text.contains("pod-0 has been up"),
        "{text}"
    );
}

/// An engine that creates a container, and signals the harness before it answers.
const DOCKER: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
case "$*" in
  "network create"*) echo "$5" > network ;;
  "network ls"*) cat network ;;
  "network rm $(cat network)") : > network ;;
  create*) echo c1 > containers; kill -"$SIGNAL" "$PPID"; exec sleep 10 ;;
  ps*) cat containers ;;
  "rm --force --volumes c1") : > containers ;;
esac
"#;

#[test]
fn a_signal_during_docker_create_leaves_no_container_and_no_network() {
    let runs = ["INT", "TERM", "QUIT"].map(|signal| {
        let run = Run::new();
        std::fs::write(run.path("script"), DOCKER).unwrap();
        let mut copy = Command::new("install");
        copy.args(["-m", "755"]).args([run.path("script"), run.path("docker")]);
        assert!(copy.status().unwrap().success());
        let path = format!("{}:{}", run.path("").display(), std::env::var("PATH").unwrap());
        let mut command = run.command("about = 'x'\ntarget = 'docker'\nnodes = 3\nseconds = 7\n");
        let harness = command.env("PATH", path).env("SIGNAL", signal).spawn().unwrap();
        (run, harness)
    });
    for (run, mut harness) in runs {
        assert_eq!(harness.wait().unwrap().code(), Some(2));
        assert_eq!([run.read("containers"), run.read("network")], ["", ""]);
    }
}

/// The first release recorded no TTLs, abandoned attempts or unchecked writes, and did not guarantee
/// that a retry is safe once a later write has replaced it.
#[test]
fn a_history_of_the_first_release_is_still_checked() {
    let header = r#"{"event":"run","scenario":"s","about":"","target":"local","nodes":["n"],"replicas":1,"clients":1,"seconds":1,"seed":1,"command":"c","began_unix_ms":1,"failed_percent_max":0.1,"silence_ms_max":10000}"#;
    let verdict = |attempts: u32| {
        let mut lines = vec![header.to_owned()];
        for (op, attempts) in [(1, attempts), (2, 1)] {
            lines.push(format!(
                r#"{{"event":"invoke","t_us":{op}0,"op":{op},"client":0,"workload":"session","action":"write","key":"session/a","value":"{op}","strict":true}}
{{"event":"ok","t_us":{op}9,"op":{op},"node":"n","attempts":{attempts},"dot":"a@{op}.0"}}"#
            ));
        }
        lines.push(r#"{"event":"final","t_us":99,"key":"session/a","values":["1"]}"#.to_owned());
        lines.push(r#"{"event":"settled","after_ms":1,"unsettled":[]}"#.to_owned());
        let run = Run::new();
        std::fs::write(run.path("history.ndjson"), lines.join("\n")).unwrap();
        run.check().status.code()
    };
    assert_eq!((verdict(1), verdict(2)), (Some(1), Some(0)));
}

#[test]
fn what_cannot_be_run_is_refused_with_the_reason() {
    let run = Run::new();
    let partition = "about = 'x'\ntarget = 'local'\nnodes = 3\nseconds = 5\n\
                     [[nemesis]]\nfault = 'partition'\n";
    let output = run.scenario(partition, &coterie(), &[]);
    assert_eq!(output.status.code(), Some(2));
    assert!(said(&output).contains("use the netns target"), "{}", said(&output));

    let output = run.scenario(partition, Path::new("/no/such/program"), &[]);
    assert_eq!(output.status.code(), Some(2));
    assert!(said(&output).contains("--program"), "{}", said(&output));

    let upgrade = include_str!("../../scenarios/upgrade.toml");
    let missing = ["--old-program", "/no/such/program"];
    for (text, flags, why) in [
        (upgrade, &[][..], "pass the old binary with --old-program"),
        (upgrade, &missing, "/no/such/program is not a file"),
        (partition, &missing, "requires a scenario with an upgrade fault"),
        (partition, &["--secure", "--target", "docker"], "requires the local or netns target"),
        (partition, &["--ca-file", "a", "--token-file", "b"], "require the kubernetes target"),
    ] {
        let output = run.scenario(text, &coterie(), flags);
        assert_eq!(output.status.code(), Some(2));
        assert!(said(&output).contains(why), "{}", said(&output));
    }
}

/// Soak runs have availability limits, so they must not compete for the cores of a small machine.
fn alone() -> std::sync::MutexGuard<'static, ()> {
    static TURN: std::sync::Mutex<()> = std::sync::Mutex::new(());
    TURN.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
