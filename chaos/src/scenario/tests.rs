//! Tests of reading and checking scenarios.

use super::*;

const SHORT: &str = "about = 'x'\ntarget = 'local'\nnodes = 3\nseconds = 10\n";

#[test]
fn what_is_not_said_has_a_default() {
    let scenario: Scenario = SHORT.parse().unwrap();
    assert_eq!((scenario.clients, scenario.order), (50, Order::Given));
    assert_eq!(scenario.workloads.len(), WorkloadKind::ALL.len());
    let carts = |more: &str| format!("{SHORT}{more}").parse::<Scenario>().unwrap().carts();
    let given = ["", "carts = 'off'", "workloads = { set = 1 }"];
    assert_eq!(given.map(carts), [Carts::On, Carts::Off, Carts::Off]);
}

#[test]
fn what_makes_no_sense_is_refused_with_the_reason() {
    for (more, why) in [
        ("color = 'red'", "color"),
        ("clients = 0", "clients"),
        ("carts = 'split'", "requires a partition"),
        ("carts = 'split'\nsloppy_percent = 0\n[[nemesis]]\nfault = 'partition'", "above 0"),
        ("sloppy_percent = 101", "from 0 to 100"),
        ("[[nemesis]]\nfault = 'kill'\nhung_syncs = '1s'", "only to a power cut"),
        ("backups = true", "requires a fault"),
        ("backups = true\ntransfers = false\n[[nemesis]]\nfault = 'kill'", "transfer clients"),
        ("zones = 0", "zones must be"),
        ("zones = 3\n[[nemesis]]\nfault = 'network'\nnetwork = { delay = '1ms' }", "zones require"),
        ("background_seconds = 0", "background_seconds"),
        ("[[nemesis]]\nfault = 'remove'", "minimum"),
        ("[[nemesis]]\nfault = 'zone-loss'", "require `zones`"),
        ("[[nemesis]]\nfault = 'die'", "require `heal_after_seconds`"),
        ("heal_after_seconds = 0", "heal_after_seconds must be"),
        ("heal_after_seconds = 20\n[[nemesis]]\nfault = 'return-late'", "minimum"),
        ("heal_after_seconds = 20\n[[nemesis]]\nfault = 'zone-cut'", "require `zones`"),
        ("zones = 3\nheal_after_seconds = 20\n[[nemesis]]\nfault = 'zone-cut'", "twice"),
        ("threads = []", "threads"),
        ("threads = [1, 257]", "threads"),
        ("[workloads]\nset = 0", "workload"),
        ("[workloads]\nsett = 1", "sett"),
        ("[workloads]\nset = 1\nSet = 2", "listed twice"),
        ("[registers]\nclients = 0", "registers: clients"),
        ("secure = true\n[registers]\nprotocol = 'redis'", "without security"),
        ("[registers]\nprotocol = 'redis'\nredis_keys = true", "grpc protocol"),
        ("[registers]\nprotocol = 'redis'\n[valkey]", "sentinel protocol"),
        ("[registers]\nrate = 0", "registers: rate"),
        ("[registers]\nworkloads = { claim = 0 }", "registers: no workload"),
        ("[registers]\nworkloads = { set = 1 }", "counter"),
        (
            "[registers]\nworkloads = { probe = 1 }\n[[nemesis]]\nfault = 'pause'\nfor = '2s'",
            "after_pause",
        ),
        ("[[nemesis]]\nfault = 'kill'\nfor = '5'", "not a duration"),
        ("[[nemesis]]\nfault = 'kill'\nnodes = 4", "4"),
        ("[[nemesis]]\nfault = 'kil'", "kil"),
        ("[[nemesis]]\nfault = 'full-disk'\nnodes = 2", "one node at a time"),
        ("[[nemesis]]\nfault = 'kill'\nshape = 'halves'", "shape"),
        ("[[nemesis]]\nfault = 'network'", "network"),
        ("network = { delay = '1ms', jitter = '2ms' }", "jitter"),
        ("[[nemesis]]\nfault = 'fill-volumes'\nvolume_mib = 100", "volume_mib"),
        ("[[nemesis]]\nfault = 'fill-volumes'\n[[nemesis]]\nfault = 'wipe'", "only fault"),
        ("[[nemesis]]\nfault = 'power-cut'\nnodes = 2", "all nodes"),
        ("[[nemesis]]\nfault = 'power-cut'\n[[nemesis]]\nfault = 'slow-disk'", "one disk"),
        ("[[nemesis]]\nfault = 'kill'\nidle_registers = '1s'", "only to a power cut"),
        ("durability = 'none'", "buffered"),
        ("[[nemesis]]\nfault = 'join'", "spares"),
        ("[[nemesis]]\nfault = 'rotate-secrets'", "secure = true"),
        ("secure = true\n[[nemesis]]\nfault = 'enable-security'", "plaintext"),
        ("[[nemesis]]\nfault = 'leave'", "leave"),
        ("spares = 1\n[[nemesis]]\nfault = 'upgrade'", "no spares"),
        ("[[nemesis]]\nfault = 'slow-disk'\nfor = '2min'", "stalls"),
        ("[[nemesis]]\nfault = 'clock-jump'\njump = '1s'", "clock-jump"),
    ] {
        let error = format!("{:#}", format!("{SHORT}{more}").parse::<Scenario>().unwrap_err());
        assert!(error.contains(why), "{more}: {error}");
    }
}

#[test]
fn who_may_join_or_leave_depends_on_spares_and_copies() {
    let of = |nodes, spares, faults: &[&str]| {
        let nemesis: Vec<String> =
            faults.iter().map(|fault| format!("[[nemesis]]\nfault = '{fault}'\n")).collect();
        let nemesis = nemesis.concat();
        let text = format!(
            "about = 'x'\ntarget = 'local'\nnodes = {nodes}\nspares = {spares}\nseconds = 1\n{nemesis}"
        );
        text.parse::<Scenario>().is_ok()
    };
    assert!(of(3, 1, &["join"]) && of(3, 1, &["leave", "join"]) && of(5, 0, &["leave", "join"]));
    assert!(of(5, 0, &["leave"]) && !of(3, 1, &["leave"]) && !of(5, 0, &["join"]));
    assert!(!of(3, 0, &["join", "leave"]) && !of(100, 21, &[]) && !of(101, 0, &[]));
}

#[test]
fn case_a_byte_order_mark_and_crlf_do_not_change_a_scenario() {
    let plain = "about = 'x'\ntarget = 'netns'\nnodes = 3\nseconds = 10\norder = 'random'\n\
                 workloads = { cart = 1 }\n[[nemesis]]\nfault = 'partition'\nshape = 'one-way'\n";
    let mut typed = format!("\u{feff}{}", plain.replace('\n', "\r\n"));
    for word in ["netns", "random", "cart", "partition", "one-way"] {
        typed = typed.replace(word, &word.to_uppercase());
    }
    let read = |text: &str| format!("{:?}", text.parse::<Scenario>().unwrap());
    assert_eq!(read(&typed), read(plain));
}

#[test]
fn transfers_run_beside_the_default_workloads_and_beside_register_clients() {
    let transfers = |rest: &str| {
        let text = format!("about = 'x'\ntarget = 'local'\nnodes = 3\nseconds = 10\n{rest}");
        text.parse::<Scenario>().unwrap().transfers()
    };
    assert!(transfers(""));
    assert!(transfers("workloads = { set = 1 }\n[registers]"));
    assert!(transfers("workloads = { set = 1 }\ntransfers = true"));
    assert!(!transfers("workloads = { set = 1 }"));
    assert!(!transfers("transfers = false\n[registers]"));
}

#[test]
fn the_scenarios_that_ship_make_sense() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let mut seen = 0;
    for file in std::fs::read_dir(directory).unwrap() {
        Scenario::read(&file.unwrap().path()).unwrap();
        seen += 1;
    }
    assert!(seen >= 6, "{seen} scenarios");
}
