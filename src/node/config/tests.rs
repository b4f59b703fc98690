use std::assert_matches;
use std::collections::BTreeSet;

use coterie_protocol::step::Tuning;
use coterie_store::Durability;
use proptest::prelude::*;

use super::error::Origin;
use super::layers::DEFAULTS;
use super::values::{Raw, quoted};
use super::*;

fn problems(text: &str) -> String {
    Config::from_text(text, "test.toml").expect_err("the text is wrong").to_string()
}

fn settings(text: &str) -> Config {
    Config::from_text(text, "test.toml").unwrap_or_else(|error| panic!("{error}"))
}

/// A file with the literals that differ from the defaults.
fn changes(settings: &Config) -> String {
    let mut literals = settings.literals();
    literals.retain(|(key, value)| *value != layers::default_of(key).to_string());
    literals.iter().map(|(key, value)| format!("{key} = {value}")).collect::<Vec<_>>().join("\n")
}

const NAMED: &str = "[node]\nname = \"node-1\"\n";

#[test]
fn the_defaults_are_complete_and_agree_with_the_code() {
    // The automatic budget depends on the machine.
    let settings = settings(&format!("memory.budget = \"512MiB\"\n{NAMED}"));
    let tuning = Tuning { recent_bytes_max: 66 << 20, ..Tuning::default() };
    let ours = settings.tuning(1);
    assert_eq!(format!("{ours:?}"), format!("{tuning:?}"));
    assert_eq!(settings.timeouts.request, Duration::from_secs(5));
    assert_eq!(settings.storage.durability, Durability::Fsync);
    let names: Vec<String> = settings.control().founders.iter().map(ToString::to_string).collect();
    assert_eq!(names, ["node-0", "node-1", "node-2"]);
}

#[test]
fn every_default_is_documented_and_written_as_the_writer_writes_it() {
    let defaults = settings(NAMED);
    let mut keys = BTreeSet::new();
    for (key, literal) in defaults.literals() {
        keys.insert(key);
        if key != "node.name" {
            assert_eq!(literal, layers::default_of(key).to_string(), "{key}");
        }
    }
    let (mut documented, mut section) = (false, "");
    for line in DEFAULTS.lines() {
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']');
        } else if let Some((name, _)) = line.split_once(" = ").filter(|_| !line.starts_with('#')) {
            let key = format!("{section}.{name}");
            assert!(documented, "{key} has no comment");
            assert!(keys.remove(key.as_str()), "{key} is not written");
        }
        documented = line.starts_with('#');
    }
    assert!(keys.is_empty(), "not in config/coterie.toml: {keys:?}");
}

#[test]
fn caches_follow_the_memory_budget_unless_they_are_given() {
    let with = |text: &str| format!("{text}\n{NAMED}");
    let derived = settings(&with("memory.budget = \"288MiB\""));
    assert_eq!((derived.storage.cache, derived.storage.record_cache), (18 << 20, 61 << 19));
    assert_eq!(derived.tuning(1).commit_bytes_max, 36 << 20);
    assert!(!changes(&derived).contains("cache"));
    let given = settings(&with("memory.budget = \"288MiB\"\nstorage.record_cache = 0"));
    assert_eq!((given.storage.cache, given.storage.record_cache), (18 << 20, 0));
    assert_eq!(settings(&changes(&given)), given);
    assert!(problems(&with("memory.budget = 512")).contains("the minimum is 128MiB"));
    assert!(problems(&with("memory.budget = \"50%\"")).contains("or \"auto\""));
}

#[test]
fn a_cluster_on_loopback_counts_as_nodes_of_one_machine() {
    let local = |text: &str| settings(&format!("{text}\n{NAMED}")).memory.local_nodes;
    assert_eq!(local("bootstrap.expect = 5"), 5);
    let seeds = |ports: &[u16]| {
        let seeds: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        format!("bootstrap.seeds = {seeds:?}")
    };
    assert_eq!(local(&seeds(&[7401, 7411, 7421])), 3, "its own address is a seed");
    assert_eq!(local(&seeds(&[7411, 7421, 7431])), 4, "it joins three others");
    let elsewhere = "192.0.2.1:7401".parse().unwrap();
    assert_eq!(local_nodes(elsewhere, &settings(NAMED).bootstrap), 1);
}

#[test]
fn security_files_are_never_ignored() {
    let with = |security: &str| format!("{NAMED}[security]\n{security}\n");
    let secured = settings(&with("dir = \"keys\"\n[listen]\nclient = \"10.0.0.1:7400\""));
    assert_eq!(secured.security, SecuritySettings::in_dir(SecurityMode::Enforced, "keys"));
    assert_eq!(settings(&changes(&secured)), secured);
    assert!(!changes(&settings(NAMED)).contains("security"));
    for (security, cause) in [
        ("mode = \"off\"\ndir = \"keys\"", "would not be used"),
        ("mode = \"enforced\"", "set security.dir"),
        ("ca_file = \"ca.crt\"", "security.cert_file, security.key_file"),
        ("node_domain = \"a b\"", "a DNS domain"),
        ("mode = \"permissive\"\ndir = \"k\"\n[listen]\nadmin = \"10.0.0.1:1\"", "listen.insecure"),
    ] {
        let text = problems(&with(security));
        assert!(text.contains(cause), "{security}: {text}");
    }
}

#[test]
fn later_layers_win() {
    let dir = tempfile::tempdir().unwrap();
    let files = [dir.path().join("a.toml"), dir.path().join("b.toml")];
    std::fs::write(&files[0], "node.name = \"a-0\"\nnode.zone = \"a\"\nnode.weight = 1\n").unwrap();
    std::fs::write(&files[1], "[node]\nzone = \"b\"\nweight = 2\ndata = \"b\"\n").unwrap();
    let environment = [
        ("COTERIE__NODE__WEIGHT".to_owned(), "3".to_owned()),
        ("COTERIE__LISTEN__CLIENT".to_owned(), "127.0.0.1:9000".to_owned()),
        ("COTERIE_PORT".to_owned(), "tcp://10.0.0.1:7400".to_owned()),
    ];
    let flags = ["listen.client=127.0.0.1:9001".to_owned()];
    let settings = Config::load(&files, environment, &flags).unwrap();
    assert_eq!(settings.node.name.as_str(), "a-0");
    assert_eq!(settings.node.zone, "b");
    assert_eq!(settings.node.data, dir.path().join("b"));
    assert_eq!(settings.node.weight, 3);
    assert_eq!(settings.listen.client.port(), 9001);
}

#[test]
fn repointing_a_link_to_the_file_does_not_move_the_data() {
    let dir = tempfile::tempdir().unwrap();
    let (version, link) = (dir.path().join("v1"), dir.path().join("coterie.toml"));
    std::fs::create_dir(&version).unwrap();
    std::fs::write(version.join("coterie.toml"), "node.name = 'a-0'\nnode.data = 'state'").unwrap();
    std::os::unix::fs::symlink(version.join("coterie.toml"), &link).unwrap();
    assert_eq!(Config::load(&[link], [], &[]).unwrap().node.data, dir.path().join("state"));
}

#[test]
fn text_layers_give_lists_numbers_and_flags() {
    let flags = [
        "node.name=node-0",
        "bootstrap.seeds=10.0.0.1:7401, dns:///coterie.default.svc:7401",
        "bootstrap.expect=5",
        "replication.replicas=5",
        "listen.insecure=true",
        "listen.client=10.0.0.1:7400",
        "telemetry.sample_ratio=1",
    ];
    let flags = flags.map(str::to_owned);
    let settings = Config::load(&[], [], &flags).unwrap();
    let seeds: Vec<String> = settings.bootstrap.seeds.iter().map(ToString::to_string).collect();
    assert_eq!(seeds, ["10.0.0.1:7401", "dns:///coterie.default.svc:7401"]);
    assert_matches!(settings.bootstrap.seeds[1], Seed::Dns(_));
    assert_eq!(settings.replication.replicas, 5);
    assert_eq!(settings.listen.client.to_string(), "10.0.0.1:7400");
}

#[test]
fn an_unknown_key_names_the_nearest_and_where_it_came_from() {
    let text = problems("[node]\nname = \"node-0\"\n\n[storage]\ndurabilty = \"fsync\"\n");
    assert!(text.contains("unknown setting `storage.durabilty` (from test.toml:5)"), "{text}");
    assert!(text.contains("did you mean `storage.durability`?"), "{text}");

    let environment = [("COTERIE__NODE__NAEM".to_owned(), "x".to_owned())];
    let text = Config::load(&[], environment, &[]).unwrap_err().to_string();
    assert!(text.contains("from the environment variable COTERIE__NODE__NAEM"), "{text}");
    assert!(text.contains("did you mean `node.name`?"), "{text}");

    let text = problems("node = 3\n");
    assert!(text.contains("it is a section, written as [node]"), "{text}");
    assert!(
        problems("[entirely]\nelse = 1\n").contains("the sections are advertise, anti_entropy")
    );
    assert!(problems("[limits]\nfrobnication_level = 1\n").contains("[limits] has in_flight"));
}

#[test]
fn a_wrong_value_is_named_with_its_origin_and_what_is_allowed() {
    let flags = ["node.name=node-0".to_owned(), "limits.value_bytes=16Mbit".to_owned()];
    let text = Config::load(&[], [], &flags).unwrap_err().to_string();
    assert!(text.contains("limits.value_bytes = \"16Mbit\""), "{text}");
    assert!(text.contains("from the flag --set limits.value_bytes=16Mbit"), "{text}");
    assert!(text.contains("expected a size such as"), "{text}");

    for (line, allowed) in [
        ("node.weight = 0", "expected 1 to 1000"),
        ("node.weight = -1", "a non-negative integer"),
        ("node.name = \"Node 1\"", "1 to 63 characters"),
        ("node.data = \"\"", "the path of a directory"),
        ("listen.client = \"localhost\"", "an IP address and a port"),
        ("listen.client = \"127.0.0.1:0\"", "an IP address and a port"),
        ("advertise.client = \"10.0.0.300:1\"", "a host and a port"),
        ("bootstrap.seeds = [\"dns://x:1\"]", "\"host:port\" or \"dns:///name:port\""),
        ("bootstrap.seeds = [1]", "\"host:port\" or \"dns:///name:port\""),
        ("storage.durability = \"maybe\"", "\"fsync\" or \"buffered\""),
        ("membership.heal_after = '4s'", "\"off\", or a duration from 5s"),
        ("replication.min_zones = 0", "expected 1, 2 or \"auto\""),
        ("replication.min_zones = 3", "expected 1, 2 or \"auto\""),
        ("replication.partitions = 16385", "expected 1 to 16384"),
        ("limits.value_bytes = \"17MiB\"", "expected 1B to 16MiB"),
        ("limits.record_bytes = \"1MiB\"", "expected 1088KiB to 48MiB"),
        ("timeouts.request = 5", "a duration such as"),
        ("timeouts.request = \"1ms\"", "expected 10ms to 600s"),
        ("timeouts.replica = \"6s\"", "expected 1ms to 5s"),
        ("clock.max_skew = \"2h\"", "expected 1s to 3600s"),
        ("log.level = \"=,=\"", "error, warn, info"),
        ("log.level = \"blah\"", "error, warn, info"),
        ("log.format = \"xml\"", "\"text\" or \"json\""),
        ("telemetry.sample_ratio = 1.5", "a number from 0 to 1"),
        ("telemetry.metrics_interval = \"10ms\"", "at least 1s, or 0s to disable"),
        ("telemetry.sample_ratio = nan", "a number from 0 to 1"),
        ("telemetry.otlp_endpoint = \"127.0.0.1:4317\"", "an address such as"),
        ("upgrade.max_feature_level = -1", "\"newest\", or a feature level"),
        ("upgrade.max_feature_level = 7", "remove the setting, and follow docs/upgrades.md"),
        ("upgrade.max_feature_level = 65536", "\"newest\", or a feature level"),
        ("recovery.accept_loss = true", "node IDs of 32 hexadecimal digits"),
        ("security.admin_hosts = [\"db:80\"]", "without a port"),
        ("node.zone = 5", "up to 63 bytes of text"),
    ] {
        let text = problems(line);
        assert!(text.contains(allowed), "{line}: {text}");
        let key = line.split(' ').next().unwrap();
        assert!(text.contains(key) && text.contains("from test.toml:1"), "{line}: {text}");
    }
}

/// Everything that `config show` prints, or the error of any command that reads the settings.
fn output(file: &str, environment: &[(&str, &str)], flags: &[String]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    std::fs::write(&path, format!("{file}\n")).unwrap();
    let environment = environment.iter().map(|&(name, value)| (name.into(), value.into()));
    let flags = [&["node.name=n-0".to_owned()], flags].concat();
    format!("{:?}", Config::effective(&[path], environment, &flags))
}

#[test]
fn no_output_shows_a_secret_wherever_it_was_put() {
    let (hex, base64) = ("5ec2e7".repeat(11), "5ec2e7/AbCd+".repeat(4));
    for secret in [
        format!("cot_{}", &hex[..64]),
        hex[..64].to_owned(),
        format!("{}=", &base64[..43]),
        format!("-----BEGIN PRIVATE KEY-----\n{base64}\n-----END PRIVATE KEY-----"),
        "https://app:5ec2e7@collector:4317".to_owned(),
        "https://collector:4317/?key=5ec2e7".to_owned(),
        "Authorization: Basic 5ec2e7".to_owned(),
    ] {
        let (text, unknown) = (quoted(&secret), "security.token");
        let mut outputs = vec![
            output(&secret, &[], &[]),
            output(&format!("{text} = 1"), &[], &[]),
            output(&format!("node.zone = {secret}"), &[], &[]),
            output(&format!("bootstrap.seeds = [{text}, {{ a = {text} }}]"), &[], &[]),
            output("", &[(&format!("COTERIE__{secret}"), &secret)], &[]),
            output("", &[], std::slice::from_ref(&secret)),
        ];
        for key in settings(NAMED).literals().iter().map(|it| it.0).chain([unknown]) {
            outputs.push(output("", &[], &[format!("{key}={secret}")]));
        }
        for output in outputs {
            assert!(!output.contains("5ec2e7"), "{secret}: {output}");
        }
    }
    for flag in ["security.password=swordfish", "node.weight=swordfish7", "app:swordfish@db"] {
        assert!(!output("", &[], &[flag.to_owned()]).contains("swordfish"), "{flag}");
    }
    assert!(!output("password = swordfish", &[], &[]).contains("swordfish"));
}

#[test]
fn the_collector_keeps_the_credentials_in_its_url() {
    let line = "telemetry.otlp_endpoint = 'https://app:pw@collector:4317'";
    let endpoint = settings(&format!("{line}\n{NAMED}")).telemetry.otlp_endpoint;
    assert_eq!(endpoint.unwrap(), "https://app:pw@collector:4317");
    assert!(output(line, &[], &[]).contains("https://<redacted>@collector:4317"));
}

#[test]
fn everything_wrong_is_told_at_once() {
    let text = problems("[node]\nweight = 0\nzoen = \"\"\n[timeouts]\nrequest = \"soon\"\n");
    for part in ["node.weight", "node.zoen", "timeouts.request", "node.name = \"\""] {
        assert!(text.contains(part), "{part} is missing from: {text}");
    }
}

#[test]
fn a_file_that_is_missing_or_no_toml_is_named() {
    let missing = PathBuf::from("/nowhere/coterie.toml");
    let text = Config::load(&[missing], [], &[]).unwrap_err().to_string();
    assert!(text.contains("cannot read /nowhere/coterie.toml"), "{text}");
    assert!(problems("[node\n").contains("test.toml is not valid TOML"));
    let flags = ["node.name".to_owned()];
    let text = Config::load(&[], [], &flags).unwrap_err().to_string();
    assert!(text.contains("write it as section.key=value"), "{text}");
}

/// Loads a file with this content.
fn load(bytes: &[u8]) -> Result<Config, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    std::fs::write(&file, bytes).unwrap();
    Config::load(&[file], [], &[])
}

#[test]
fn a_byte_order_mark_and_crlf_change_neither_values_nor_line_numbers() {
    let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes();
    assert_eq!(load(&windows(NAMED)).unwrap(), settings(NAMED));
    let error = load(&windows(&format!("{NAMED}weight = 0\n"))).unwrap_err().to_string();
    assert!(error.contains("node.toml:3"), "{error}");
}

fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(order).collect()
}

#[test]
fn a_byte_order_mark_selects_utf_16() {
    for order in [u16::to_le_bytes, u16::to_be_bytes] {
        assert_eq!(load(&utf16(&format!("\u{feff}{NAMED}"), order)).unwrap(), settings(NAMED));
    }
}

fn with_variable(name: &str, value: &str) -> Result<Config, ConfigError> {
    Config::load(&[], [(name.to_owned(), value.to_owned())], &["node.name=n-0".to_owned()])
}

#[test]
fn a_value_that_was_probably_mistyped_is_refused() {
    let paths = ["~/x", "s3://bucket/x", "/x\r", " /x"];
    let texts = ["$X", "/x/${POD}", "/x/$(POD)", "%S/x", "{{ x }}", "\"/x\"", "'x'", "/x # y"];
    for name in ["COTERIE__NODE__DATA", "COTERIE__SECURITY__DIR"] {
        for value in paths.iter().chain(&texts) {
            assert!(with_variable(name, value).is_err(), "{name}={value}");
        }
        for value in ["/x/a b", "/x/50%", "/x/a$", "/x/it's/y", "./~"] {
            with_variable(name, value).unwrap();
        }
    }
    for value in texts {
        assert!(with_variable("COTERIE__NODE__ZONE", value).is_err(), "{value}");
    }
    let dir = tempfile::tempdir().unwrap();
    let existing = dir.path().join("$X");
    std::fs::create_dir(&existing).unwrap();
    with_variable("COTERIE__NODE__DATA", existing.to_str().unwrap()).unwrap();
}

#[test]
fn a_variable_that_spells_a_setting_is_refused_and_others_are_ignored() {
    for (name, meant) in [
        ("COTERIE_NODE_DATA", "COTERIE__NODE__DATA"),
        ("COTERIE_NODE__DATA", "COTERIE__NODE__DATA"),
        ("coterie__node__data", "COTERIE__NODE__DATA"),
        ("COTERI__NODE__DATA", "COTERIE__NODE__DATA"),
        ("COTERIE_SECURITY_MODE", "COTERIE__SECURITY__MODE"),
        ("COTERIE_SECURITY_DIR", "COTERIE__SECURITY__DIR"),
    ] {
        let text = with_variable(name, "x").unwrap_err().to_string();
        assert!(text.contains(name) && text.contains(meant), "{text}");
    }
    let services = ["COTERIE", "COTERIE_REDIS", "COTERIE_GOSSIP", "COTERIE_NODE", "COTERIE_LOG"];
    let suffixes = ["PORT", "SERVICE_HOST", "SERVICE_PORT_REDIS", "PORT_7400_TCP_ADDR"];
    let injected = services.iter().flat_map(|it| suffixes.map(|suffix| format!("{it}_{suffix}")));
    let own = ["ADDR", "CA_FILE", "KEY_FILE", "NODE_DOMAIN", "REDIS_PASSWORD", "DEV_HOST"];
    for name in injected.chain(own.map(|it| format!("COTERIE_{it}"))) {
        with_variable(&name, "x").unwrap();
    }
    let flags = ["node.name=n-0", "security.dir=keys"].map(str::to_owned);
    Config::load(&[], [(SECURITY_DIR.to_owned(), "keys".to_owned())], &flags).unwrap();
}

#[test]
fn a_file_that_cannot_be_parsed_causes_one_error() {
    for (bytes, cause) in [
        (format!("{NAMED}[membership]\nsettle = 10s\n").into_bytes(), "line 4"),
        (format!("{NAMED}name = \"node-2\"\n").into_bytes(), "duplicate key"),
        (utf16(NAMED, u16::to_le_bytes), "not valid TOML"),
        ([NAMED.as_bytes(), b"# Z\xfcrich\n"].concat(), "not valid UTF-8"),
    ] {
        let error = load(&bytes).unwrap_err();
        assert!(error.problems.len() == 1 && error.to_string().contains(cause), "{error}");
    }
}

#[test]
fn other_spellings_of_a_value_give_the_same_settings() {
    for (key, typed, plain) in [
        ("scrub.interval", "1h30m", "5400s"),
        ("collection.interval", "0", "0s"),
        ("collection.interval", "1ns", "1us"),
        ("storage.cache", "512mb", "512000000"),
        ("storage.durability", "Buffered", "buffered"),
        ("log.format", "JSON", "json"),
        ("membership.auto_join", "False", "false"),
        ("membership.heal_after", "OFF", "0"),
        ("upgrade.max_feature_level", "NEWEST", "newest"),
    ] {
        let of = |value| settings(&format!("{key} = \"{value}\"\n{NAMED}"));
        assert_eq!(of(typed), of(plain), "{key}");
    }
    let level = settings(&format!("log.level = \"WARN,coterie::gossip=Debug\"\n{NAMED}")).log.level;
    let filter = tracing_subscriber::EnvFilter::new(level).to_string();
    assert_eq!(filter, "coterie::gossip=debug,warn");
}

#[test]
fn beyond_loopback_a_node_listens_only_if_the_network_is_said_to_be_trusted() {
    for address in ["10.0.0.1:7400", "0.0.0.0:7400", "[::]:7400", "[::ffff:10.0.0.1]:7400"] {
        let text = problems(&format!("{NAMED}[listen]\nclient = \"{address}\"\n"));
        assert!(text.contains("listen.insecure = true"), "{address}: {text}");
    }
    settings(&format!("{NAMED}[listen]\nclient = \"[::1]:7400\"\nadmin = \"127.0.0.9:7402\"\n"));
    settings(&format!("{NAMED}[listen]\nclient = \"10.0.0.1:7400\"\ninsecure = true\n"));
}

#[test]
fn what_listens_everywhere_must_say_where_it_is_reached() {
    let listen = format!("{NAMED}[listen]\ninternal = \"0.0.0.0:7401\"\ninsecure = true\n");
    let text = problems(&listen);
    assert!(text.contains("advertise.internal = \"\""), "{text}");
    assert!(text.contains("not an address to connect to"), "{text}");
    let settings = settings(&format!("{listen}[advertise]\ninternal = \"10.0.0.1:7401\"\n"));
    assert_eq!(settings.control().internal.to_string(), "10.0.0.1:7401");
    assert_eq!(settings.control().client, "127.0.0.1:7400");
}

#[test]
fn two_ports_of_one_number_are_refused() {
    let text = problems(&format!("{NAMED}[listen]\nadmin = \"127.0.0.1:7400\"\n"));
    assert!(text.contains("listen.client already uses this port"), "{text}");
}

#[test]
fn founders_follow_from_the_name_or_are_listed() {
    let of = |text: &str| {
        let founders = settings(text).bootstrap.founders;
        founders.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let joiner = of("node.name = \"pod-x-7\"\nbootstrap.expect = 2\nreplication.replicas = 2\n");
    assert_eq!(joiner, ["pod-x-0", "pod-x-1"]);
    let eleven = of("node.name = \"n-0\"\nbootstrap.expect = 11\n");
    assert!(eleven.is_sorted() && eleven.len() == 11);
    let listed = "node.name = \"z\"\nbootstrap.founders = [\"z\", \"a\"]\n\
                  replication.replicas = 1\n";
    assert_eq!(of(listed), ["a", "z"]);

    let text = problems("node.name = \"solo\"\n");
    assert!(text.contains("cannot derive the initial members from the node name `solo`"), "{text}");
    let text = problems("node.name = \"a-0\"\nbootstrap.founders = [\"a\", \"a\"]\n");
    assert!(text.contains("twice"), "{text}");
    let both = "node.name = \"a-0\"\nbootstrap.founders = [\"a\", \"b\"]\nbootstrap.expect = 3\n";
    assert!(problems(both).contains("bootstrap.founders names 2 nodes"));
}

#[test]
fn founders_who_are_fewer_than_the_replicas_are_refused() {
    for (few, told) in [
        ("bootstrap.expect = 2", "would start with 2 nodes"),
        ("bootstrap.founders = [\"node-0\"]", "would start with 1 node"),
    ] {
        let text = problems(&format!("node.name = \"node-0\"\n{few}\n"));
        assert!(text.contains(told) && text.contains("at least 3, or set replic"), "{text}");
    }
    let enough = "node.name = \"node-0\"\nbootstrap.expect = 1\nreplication.replicas = 1\n";
    assert_eq!(settings(enough).replication.replicas, 1);
    // One problem is told once.
    let text = problems("node.name = \"solo\"\n");
    assert!(!text.contains("each replica needs its own node"), "{text}");
}

#[test]
fn the_redis_port_is_closed_by_default_and_checked_like_the_others() {
    assert_eq!(settings(NAMED).redis_address(), None);
    let refusal =
        |address| problems(&format!("node.name = \"n-0\"\nlisten.redis = \"{address}\"\n"));
    assert!(refusal("0.0.0.0:6379").contains("listen.insecure"));
    assert!(refusal("127.0.0.1:7400").contains("listen.client already uses this port"));
}

#[test]
fn only_ordered_pipelines_turns_the_order_of_redis_commands_off() {
    use super::PipelineOrder::{Concurrent, Runs, Strict};
    for (lines, expected) in [
        ("", Strict),
        ("concurrent_pipelines = true", Strict),
        ("ordered_pipelines = false", Runs),
        ("ordered_pipelines = false\nconcurrent_pipelines = true", Concurrent),
    ] {
        let order = settings(&format!("{NAMED}[redis]\n{lines}\n")).redis.pipeline_order();
        assert_eq!(order, expected, "{lines}");
    }
}

#[test]
fn a_written_file_reads_back_as_the_same_settings() {
    let text = "
        [node]\nname = \"node-1\"\ndata = \"/x \\\"y\\\"/ü\\\\z\"\nweight = 7
        [listen]\nclient = \"127.0.0.1:7410\"\ninternal = \"0.0.0.0:7411\"\ninsecure = true
        redis_cluster = \"0.0.0.0:6380\"
        redis = \"0.0.0.0:6379\"\n[redis]\nallow_non_atomic = true\nsentinel_names = [\"a\"]
        [advertise]\ninternal = \"[::1]:99\"\nclient = \"node-1.example:80\"
        [bootstrap]\nexpect = 5\nseeds = [\"127.0.0.1:7401\", \"dns:///x.y:7401\"]
        [timeouts]\nhedge = \"1500us\"
        [upgrade]\nmax_feature_level = 8
        [recovery]\naccept_rollback = true\naccept_loss = [\"000102030405060708090a0b0c0d0e0f\"]
        [limits]\nvalue_bytes = 1000\n[telemetry]\nsample_ratio = 1\n";
    let first = settings(text);
    assert_eq!(first.redis_address(), Some(("node-1.example".to_owned(), 6379)));
    assert_eq!(first.redis_cluster_address(), Some(("node-1.example".to_owned(), 6380)));
    let written = changes(&first);
    assert_eq!(settings(&written), first);
    assert!(written.contains("expect = 5") && !written.contains("founders"), "{written}");
    assert!(!written.contains("durability") && !written.contains("admin"), "{written}");

    let named = settings("node.name = \"a\"\nbootstrap.founders = [\"a\", \"b\", \"c\"]\n");
    assert_eq!(settings(&changes(&named)), named);
}

#[test]
fn workers_share_the_limits_of_the_node() {
    let tuning = settings(NAMED).tuning(4);
    assert_eq!(tuning.hint_bytes_max, 1 << 30);
    assert_eq!(tuning.in_flight_max, 4096);
}

proptest! {
    #[test]
    fn arbitrary_text_never_panics(text: String, key in "[a-z_.\\[\\]]{0,40}", value: String) {
        let _ = Config::from_text(&text, "t");
        let _ = Config::from_text(&format!("{key} = {value}"), "t");
        let _ = Config::load(&[], [], &[format!("{key}={value}"), text.clone()]);
        let _ = Config::load(&[], [(format!("COTERIE__{key}"), value)], &[]);
    }

    #[test]
    fn arbitrary_values_of_known_keys_never_panic(
        at: prop::sample::Index, value in "[ -~µü\\n]{0,40}", number: i64,
    ) {
        let keys = settings(NAMED).literals();
        let key = keys[at.index(keys.len())].0;
        let _ = Config::load(&[], [], &[format!("{key}={value}")]);
        let _ = Config::from_text(&format!("{key} = {number}"), "t");
        let _ = Config::from_text(&format!("{key} = {}", quoted(&value)), "t");
        let _ = Config::from_text(&format!("{key} = [{number}, {}]", quoted(&value)), "t");
    }

    #[test]
    fn any_text_that_is_written_reads_back(text: String) {
        let line = format!("[node]\nname = \"n-0\"\ndata = {}\n", quoted(&text));
        if let Ok(first) = Config::from_text(&line, "t") {
            prop_assert_eq!(&first.node.data.to_string_lossy(), &text);
            prop_assert_eq!(settings(&changes(&first)), first);
        }
    }

    #[test]
    fn sizes_and_durations_come_back(bytes: u64, micros in 0..u64::MAX / 1_000_000) {
        let time = Duration::from_micros(micros);
        prop_assert_eq!(Size::parse(&Raw::Text(size_text(bytes))), Some(Size(bytes)));
        prop_assert_eq!(Duration::parse(&Raw::Text(duration_text(time))), Some(time));
    }
}

#[test]
fn every_setting_is_told_with_the_layer_that_has_set_it() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("node.toml");
    std::fs::write(&file, "[node]\nname = \"node-0\"\nweight = 2\n").unwrap();
    let environment = [("COTERIE__LOG__LEVEL".to_owned(), "debug".to_owned())];
    let flags = ["node.weight=3".to_owned()];
    let all = Config::effective(std::slice::from_ref(&file), environment, &flags).unwrap();
    let of = |key: &str| all.iter().find(|one| one.key == key).unwrap();
    assert_eq!(of("node.name").origin, Origin::File(file.display().to_string(), Some(2)));
    assert_eq!(of("node.weight").origin, Origin::Flag("node.weight=3".to_owned()));
    assert_eq!(of("node.weight").value, "3");
    assert_eq!(of("log.level").origin, Origin::Environment("COTERIE__LOG__LEVEL".to_owned()));
    assert_eq!(of("node.zone").origin, Origin::Default);
    assert_eq!(
        all.len(),
        DEFAULTS.lines().filter(|line| line.contains(" = ") && !line.starts_with('#')).count()
    );
}

/// The variables that a manifest gives a node: `NAME: value`, or a name and a value line by line.
fn variables(manifest: &str) -> Vec<(String, String)> {
    let lines: Vec<&str> = manifest.lines().map(str::trim).collect();
    let pairs = lines.iter().enumerate().filter_map(|(at, line)| {
        let line = line.trim_prefix("- ");
        let name = line.trim_prefix("name: ");
        let name = name.strip_prefix("COTERIE__").filter(|_| !line.starts_with('#'))?;
        let (name, value) = match name.split_once(": ") {
            Some((name, value)) => (name, value),
            None => (name, lines[at + 1].strip_prefix("value: ")?),
        };
        let values = [
            ("$(POD_NAMESPACE)", "coterie"),
            ("$(POD_NAME)", "coterie-2"),
            ("$(POD_IP)", "10.42.0.7"),
            ("\"", ""),
        ];
        let filled =
            values.iter().fold(value.to_owned(), |text, (from, to)| text.replace(from, to));
        Some((format!("COTERIE__{name}"), filled))
    });
    pairs.collect()
}

#[test]
fn the_pods_of_the_manifests_have_settings_that_hold() {
    let pod = variables(include_str!("../../../k8s/base/stateful-set.yaml"));
    let traces = variables(include_str!("../../../k8s/components/tracing/kustomization.yaml"));
    assert!(pod.len() > 3 && traces.len() == 1, "{pod:?} {traces:?}");
    let file = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../k8s/base/coterie.toml"));
    let files = [file];
    let refusal = Config::load(&files, pod.clone(), &[]).unwrap_err().to_string();
    assert!(refusal.contains("listen.insecure"), "{refusal}");
    let open = variables(include_str!("../../../k8s/components/insecure/kustomization.yaml"));
    let settings = Config::load(&files, pod.into_iter().chain(traces).chain(open), &[]).unwrap();
    assert_eq!(settings.advertise.internal, "10.42.0.7:7401".parse().unwrap());
    let client = settings.advertise.client.to_string();
    assert_eq!(client, "coterie-2.coterie-gossip.coterie.svc:7400");
    let founders: Vec<&str> = settings.bootstrap.founders.iter().map(NodeName::as_str).collect();
    assert_eq!(founders, ["coterie-0", "coterie-1", "coterie-2"]);
    assert_matches!(&settings.bootstrap.seeds[..], [Seed::Dns(at)] if at.port() == 7401);
}

#[test]
fn the_containers_of_the_compose_file_have_settings_that_hold() {
    let compose = include_str!("../../../docker-compose.yaml");
    let (shared, nodes) = compose.split_once("\nservices:\n").unwrap();
    let shared = variables(shared);
    let mut names = BTreeSet::new();
    for node in nodes.split("ports: ").take(3) {
        let settings = Config::load(&[], shared.iter().cloned().chain(variables(node)), &[]);
        let settings = settings.unwrap();
        assert_eq!(settings.memory.nodes, 3);
        names.insert(settings.node.name);
    }
    assert_eq!(names.len(), 3);
}
