//! What a node counts, scraped as Prometheus does it: the text keeps to the format, the names to
//! its conventions, and counters move by exactly what was done.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::ensure;
use coterie::client::ReadOptions;
use coterie::proto::kv_client::KvClient;
use coterie::proto::{BatchGetRequest, BatchSetEntry, BatchSetRequest};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster::{Cluster, NO_EARLY_HINTS, directory, http_get};
use crate::common::{PATIENCE, eventually, wait_until};
use crate::process::{PROGRAM, Signal};

/// What is seen of a cluster's changes is seen within this.
const SEEN_WITHIN: Duration = Duration::from_secs(30);
/// Units that the name of a metric ends with, if it has one.
const UNITS: [&str; 2] = ["_seconds", "_bytes"];

/// A page that was read.
pub struct Scrape {
    /// By name with labels as they are written.
    pub samples: BTreeMap<String, f64>,
    /// Name, then kind and help.
    pub families: BTreeMap<String, (String, String)>,
}

impl Scrape {
    pub async fn of(cluster: &Cluster, node: usize) -> Self {
        let (code, text) = http_get(cluster.place(node).admin, "/metrics").await.unwrap();
        assert_eq!(code, 200, "{text}");
        Self::parse(&text).unwrap_or_else(|why| panic!("{why}\n{text}"))
    }

    /// Adds the metrics that a node exports only with security files, or after a Redis command.
    async fn with_optional(mut self) -> Self {
        let dir = directory();
        let mut init = std::process::Command::new(PROGRAM);
        let output = init.args(["security", "init", "--dir"]).arg(dir.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        // The caller already has a turn. A permissive node can be scraped without credentials.
        let mut cluster = Cluster::plan(None, 1);
        let dir_name = dir.path().display();
        cluster.tell_all(&format!(
            "[listen]\nredis = 'auto'\n[security]\nmode = 'permissive'\ndir = '{dir_name}'\n"
        ));
        let cluster = cluster.run().await;
        let client = cluster.place(0).client;
        let mut redis = TcpStream::connect((client.ip(), client.port() + 3)).await.unwrap();
        redis.write_all(b"PING\r\n").await.unwrap();
        assert_eq!(redis.read_u8().await.unwrap(), b'+');
        let secured = Self::of(&cluster, 0).await;
        secured.assert_names();
        let is_optional = |name: &str| {
            [
                "coterie_security_",
                "coterie_certificate_",
                "coterie_gossip_datagrams_rejected_",
                "coterie_redis_",
            ]
            .iter()
            .any(|prefix| name.starts_with(prefix))
        };
        self.samples.extend(secured.samples.into_iter().filter(|(name, _)| is_optional(name)));
        self.families.extend(secured.families.into_iter().filter(|(name, _)| is_optional(name)));
        self
    }

    /// Reads a page by the rules of the text exposition format 0.0.4: every family has one HELP
    /// and one TYPE, in front of its samples, which stand together and are all different.
    fn parse(text: &str) -> Result<Self, String> {
        let mut page = Self { samples: BTreeMap::new(), families: BTreeMap::new() };
        let (mut family, mut help) = (String::new(), None);
        if !text.ends_with('\n') {
            return Err("the last line does not end".to_owned());
        }
        for line in text.lines() {
            if let Some(rest) = line.strip_prefix("# HELP ") {
                help = Some(rest.split_once(' ').ok_or("a HELP without a text")?);
            } else if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').ok_or("a TYPE without a type")?;
                let (helped, help) = help.take().ok_or("a TYPE without a HELP")?;
                if helped != name || !is_name(name) {
                    return Err(format!("HELP of {helped} before TYPE of {name}"));
                }
                name.clone_into(&mut family);
                let known = page.families.insert(family.clone(), (kind.into(), help.into()));
                if known.is_some() {
                    return Err(format!("{name} comes twice"));
                }
            } else {
                page.sample(line, &family)?;
            }
        }
        Ok(page)
    }

    fn sample(&mut self, line: &str, family: &str) -> Result<(), String> {
        let (series, value) = line.rsplit_once(' ').ok_or(format!("no value: {line}"))?;
        let value: f64 = value.parse().map_err(|_| format!("no number: {line}"))?;
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        label_names(labels.strip_suffix('}').ok_or(format!("an open bracket: {line}"))?)?;
        let kind = self.families.get(family).map(|family| family.0.as_str());
        let ending = name.strip_prefix(family).ok_or(format!("{name} is not of {family}"))?;
        let fits = match kind {
            Some("histogram") => ["_bucket", "_sum", "_count"].contains(&ending),
            Some("counter" | "gauge") => ending.is_empty(),
            _ => false,
        };
        if !fits || value < 0.0 {
            return Err(format!("not a sample of a {kind:?} {family}: {line}"));
        }
        match self.samples.insert(series.to_owned(), value) {
            None => Ok(()),
            Some(_) => Err(format!("{series} comes twice")),
        }
    }

    /// The labels of a metric, if it has a sample.
    fn labels(&self, metric: &str) -> Option<BTreeSet<&str>> {
        let absent = ABSENT.iter().find(|(name, _)| *name == metric);
        let mut labels = absent.map(|(_, labels)| labels.iter().copied().collect());
        for series in self.samples.keys() {
            let (name, rest) = series.split_once('{').unwrap_or((series, "}"));
            if family(name) == metric {
                let names = label_names(rest.strip_suffix('}').unwrap()).unwrap();
                labels.get_or_insert_with(BTreeSet::new).extend(names);
            }
        }
        labels
    }

    /// Whoever asks for a label asks for one that there is.
    fn assert_labels(&self, question: &str) {
        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let (mut all, mut rest) = (BTreeSet::from(ADDED), question);
        while let Some(at) = rest.find(is_name) {
            let end = rest[at..].find(|c| !is_name(c)).map_or(rest.len(), |end| at + end);
            let (metric, behind) = (family(&rest[at..end]), &rest[end..]);
            rest = behind;
            if !self.families.contains_key(metric) {
                continue;
            }
            let own = self.labels(metric).unwrap_or_else(|| panic!("no sample of {metric}"));
            for label in listed(behind, '{', '}') {
                assert!(own.contains(label) || ADDED.contains(&label), "{metric}: {label}");
            }
            all.extend(own);
        }
        if question.contains("coterie:node:") {
            all.extend(self.labels("coterie_cluster_info").unwrap());
        }
        // These come from kube-state-metrics.
        if question.contains("kube_cronjob_") {
            all.insert("cronjob");
        }
        let shown = shown(question);
        assert!(shown.is_subset(&all), "{shown:?} are not all labels in: {question}");
    }

    pub fn value(&self, series: &str) -> f64 {
        let value = self.samples.get(series);
        *value.unwrap_or_else(|| panic!("no {series} among {:#?}", self.samples.keys()))
    }

    /// How many calls of a method ended with a status.
    fn calls(&self, method: &str, status: &str) -> f64 {
        let series = format!(
            "rpc_server_call_duration_seconds_count{{rpc_system_name=\"grpc\",\
             rpc_method=\"coterie.v1.Kv/{method}\",rpc_response_status_code=\"{status}\"}}"
        );
        self.samples.get(&series).copied().unwrap_or_default()
    }

    /// Whether a series has this whole number as its value.
    fn is(&self, series: &str, expected: u32) -> bool {
        (self.value(series) - f64::from(expected)).abs() < 0.5
    }

    fn assert_result(&self, metric: &str, method: &str, result: &str, expected: u32) {
        let series = format!("{metric}{{method=\"{method}\",result=\"{result}\"}}");
        assert!(self.is(&series, expected), "{series} is {}", self.value(&series));
    }

    /// Scrapes a node until a series has a value.
    async fn until(cluster: &Cluster, node: usize, series: &str, expected: u32) {
        eventually(PATIENCE, async || {
            let scrape = Self::of(cluster, node).await;
            ensure!(scrape.is(series, expected), "{series} is {}", scrape.value(series));
            Ok(())
        })
        .await;
    }

    fn cluster_info(&self) -> &str {
        self.samples.keys().find(|series| series.starts_with("coterie_cluster_info{")).unwrap()
    }

    /// Buckets rise, and the last one is the count.
    fn assert_histograms(&self) {
        for (name, _) in self.families.iter().filter(|family| family.1.0 == "histogram") {
            let prefix = format!("{name}_bucket");
            let mut of_labels: BTreeMap<String, Vec<(f64, f64)>> = BTreeMap::new();
            for (series, count) in self.samples.iter().filter(|s| s.0.starts_with(&prefix)) {
                let (labels, bound) = series.rsplit_once("le=\"").unwrap();
                let bound = bound.trim_end_matches("\"}").replace("+Inf", "inf");
                let labels = labels.trim_end_matches([',', '{']).replace("_bucket", "_count");
                of_labels.entry(labels).or_default().push((bound.parse().unwrap(), *count));
            }
            assert!(!of_labels.is_empty(), "{name} has no buckets");
            for (labels, mut buckets) in of_labels {
                buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
                assert!(buckets.is_sorted_by(|a, b| a.1 <= b.1), "{labels}: {buckets:?}");
                let (bound, count) = buckets[buckets.len() - 1];
                let series = if labels.contains('{') { format!("{labels}}}") } else { labels };
                assert!(bound.is_infinite());
                assert!((count - self.value(&series)).abs() < 0.5, "{series}");
            }
        }
    }

    /// Counters end with `_total`, nothing else does, and everything says what it is.
    fn assert_names(&self) {
        for (name, (kind, help)) in &self.families {
            assert_eq!(kind == "counter", name.ends_with("_total"), "{name} is a {kind}");
            assert!(help.ends_with('.') && help.len() > 10, "{name}: {help}");
            for unit in UNITS {
                let word = unit.trim_start_matches('_').trim_end_matches('s');
                let bare = name.trim_end_matches("_total");
                let speaks = bare.split('_').any(|part| part.trim_end_matches('s') == word);
                assert!(!speaks || bare.ends_with(unit), "{name}: its unit is not at its end");
            }
        }
    }
}

/// Labels that whoever scrapes adds, and those of buckets.
const ADDED: [&str; 5] = ["cluster", "instance", "job", "le", "namespace"];
/// Labels of metrics that a cluster in order has no samples of; tested where they are written.
const ABSENT: [(&str, &[&str]); 2] = [
    ("coterie_rebuilding_waits_for", &["peer"]),
    ("coterie_change_waits_for_seconds", &["peer", "stage"]),
];

/// What the alarms, the dashboard and the guide ask: each question with what is shown of its answer.
fn questions() -> Vec<String> {
    let alarms = include_str!("../../k8s/components/prometheus/alerts.yaml");
    let mut rules = alarms.split("- alert: ");
    let recordings: Vec<&str> = rules.next().unwrap().split("- record: ").skip(1).collect();
    let with_recordings = |alert: &str| {
        let used = recordings.iter().filter(|rule| alert.contains(rule.lines().next().unwrap()));
        used.fold(alert.to_owned(), |text, rule| text + rule)
    };
    let mut all: Vec<String> = rules.map(with_recordings).collect();
    let dashboard = include_str!("../../k8s/components/prometheus/dashboard.json");
    let dashboard: serde_json::Value = serde_json::from_str(dashboard).unwrap();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            all.push(format!("{} {}", target["expr"], target["legendFormat"]).replace('\\', ""));
        }
    }
    let guide = include_str!("../../docs/monitoring.md");
    all.extend(guide.lines().filter(|line| line.contains("coterie_")).map(str::to_owned));
    all
}

/// Words of a list such as `(le, instance)`, `{what="x",job!="y"}`, or of none.
fn listed(text: &str, open: char, close: char) -> Vec<&str> {
    let Some(inside) = text.trim_start().strip_prefix(open) else { return Vec::new() };
    let (inside, _) = inside.split_once(close).unwrap();
    let name = |part: &str| part.find(|c: char| !c.is_alphanumeric() && c != '_');
    let parts = inside.split(',').map(str::trim).filter(|part| !part.is_empty());
    parts.map(|part| &part[..name(part).unwrap_or(part.len())]).collect()
}

/// The labels that a question is about, beside those that are asked of one metric.
fn shown(question: &str) -> BTreeSet<&str> {
    let mut labels = BTreeSet::new();
    for word in ["by", "on", "ignoring", "without"] {
        for (at, _) in question.match_indices(&format!("{word} (")) {
            labels.extend(listed(&question[at + word.len()..], '(', ')'));
        }
    }
    for (at, start) in question.match_indices("{{") {
        let name = question[at + start.len()..].trim_start().trim_start_matches("$labels.");
        let end = name.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap();
        labels.insert(&name[..end]);
    }
    labels
}

/// Every metric that the guide for operators, the alarms or the dashboard speak of, with where.
fn documented() -> BTreeMap<String, &'static str> {
    let places = [
        ("docs/monitoring.md", include_str!("../../docs/monitoring.md")),
        ("the alarms", include_str!("../../k8s/components/prometheus/alerts.yaml")),
        ("the dashboard", include_str!("../../k8s/components/prometheus/dashboard.json")),
    ];
    let mut documented = BTreeMap::new();
    for (place, text) in places {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let metrics =
            words.filter(|word| word.starts_with("coterie_") || word.starts_with("rpc_s"));
        let families: BTreeSet<&str> = metrics.map(family).collect();
        assert!(families.len() > 8, "hardly anything is spoken of by {place}: {families:?}");
        documented.extend(families.into_iter().map(|name| (name.to_owned(), place)));
    }
    documented
}

/// The metric that a sample is of.
fn family(name: &str) -> &str {
    let endings = ["_count", "_bucket", "_sum"];
    endings.iter().find_map(|ending| name.strip_suffix(ending)).unwrap_or(name)
}

fn is_name(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    name.chars().all(plain) && !name.starts_with(|c: char| c.is_ascii_digit())
}

/// The names in `name="value",…`, each once.
fn label_names(mut rest: &str) -> Result<Vec<&str>, String> {
    let mut names = Vec::new();
    while !rest.is_empty() {
        let (name, behind) = rest.split_once("=\"").ok_or(format!("no label: {rest}"))?;
        if !is_name(name) || names.contains(&name) {
            return Err(format!("the label {name} is none, or comes twice"));
        }
        names.push(name);
        let mut escaped = false;
        let end = behind.find(|c| {
            let ends = c == '"' && !escaped;
            escaped = c == '\\' && !escaped;
            ends
        });
        rest = &behind[end.ok_or(format!("the value of {name} does not end"))? + 1..];
        rest = rest.trim_prefix(',');
    }
    Ok(names)
}

#[test]
fn what_is_not_the_format_is_refused() {
    let head = "# HELP a What it is.\n# TYPE a counter\n";
    assert!(Scrape::parse(&format!("{head}a{{x=\"\\\"\"}} 1\n")).is_ok());
    for wrong in [
        "a 1\n".to_owned(),
        format!("{head}a 1"),
        format!("{head}a 1\na 1\n"),
        format!("{head}a one\n"),
        format!("{head}b 1\n"),
        format!("{head}a{{x=\"1\",x=\"2\"}} 1\n"),
        format!("{head}a{{x=\"1}} 1\n"),
        format!("{head}{head}"),
        head.replace("HELP a", "HELP b"),
    ] {
        assert!(Scrape::parse(&wrong).is_err(), "{wrong}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counters_move_by_exactly_what_was_done() {
    // However slow the disk is, no write leaves a hint.
    let mut cluster = Cluster::start_with(3, NO_EARLY_HINTS).await;
    let client = cluster.client_of(0);
    let before = Scrape::of(&cluster, 0).await;
    for number in 0..7 {
        client.set(format!("secret-{number}"), "value").await.unwrap();
    }
    for number in 0..11 {
        client.get(format!("secret-{}", number % 7)).await.unwrap();
    }
    client.delete("secret-0").await.unwrap();
    let too_long = vec![b'k'; 5000];
    client.get_with(too_long, &ReadOptions::default()).await.unwrap_err();
    let after = Scrape::of(&cluster, 0).await;

    let moved = |of: &dyn Fn(&Scrape) -> f64| of(&after) - of(&before);
    let counter = |name: &str| moved(&|scrape| scrape.value(name));
    let exactly = |what: &str, moved: f64, expected: f64| {
        assert!((moved - expected).abs() < 1e-9, "{what} moved by {moved}, not by {expected}");
    };
    for (method, status, expected) in [
        ("Set", "OK", 7.0),
        ("Get", "OK", 11.0),
        ("Delete", "OK", 1.0),
        ("Get", "INVALID_ARGUMENT", 1.0),
        ("Set", "INVALID_ARGUMENT", 0.0),
        ("Scan", "OK", 0.0),
    ] {
        exactly(method, moved(&|scrape| scrape.calls(method, status)), expected);
    }
    for (method, result, expected) in
        [("Set", "ok", 7), ("Get", "ok", 11), ("Get", "client_error", 1), ("Set", "overloaded", 0)]
    {
        before.assert_result("coterie_requests_total", method, result, 0);
        after.assert_result("coterie_requests_total", method, result, expected);
    }
    exactly("gets", counter("coterie_gets_total"), 11.0);
    exactly("puts", counter("coterie_puts_total"), 8.0);
    exactly("failures", counter("coterie_failures_total"), 0.0);
    exactly("hints", counter("coterie_hints_written_total"), 0.0);
    // One node of three: each key's replica, so each write is one commit here at least.
    wait_until(SEEN_WITHIN, "the commits are not counted", async || {
        let now = Scrape::of(&cluster, 0).await;
        let counter = |name: &str| now.value(name) - before.value(name);
        counter("coterie_commit_duration_seconds_count") >= 1.0
            && counter("coterie_commit_changes_sum") >= 8.0
            && counter("coterie_commit_synced_number") >= 1.0
    })
    .await;
    for direction in ["in", "out"] {
        for what in ["messages", "bytes"] {
            let series = format!("coterie_stream_{what}_total{{direction=\"{direction}\"}}");
            assert!(counter(&series) > 8.0, "{series}");
        }
    }
    for scrape in [&before, &after] {
        scrape.assert_histograms();
        scrape.assert_names();
        assert!(!scrape.samples.keys().any(|series| series.contains("secret")), "a key is shown");
    }
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_quorum_shows_in_the_partitions_and_in_the_keys_of_batches() {
    const WITHOUT_QUORUM: &str = "coterie_partitions_without_quorum";
    let mut cluster = Cluster::start(3).await;
    let mut kv = KvClient::connect(format!("http://{}", cluster.place(0).client)).await.unwrap();
    let mut write_and_read = async |count: u8| {
        let keys: Vec<_> = (0..count).map(|key| vec![b'a' + key].into()).collect();
        let entry = |key| BatchSetEntry { key, ..BatchSetEntry::default() };
        let entries = keys.iter().cloned().map(entry).collect();
        kv.batch_set(BatchSetRequest { entries, ..BatchSetRequest::default() }).await.unwrap();
        kv.batch_get(BatchGetRequest { keys, ..BatchGetRequest::default() }).await.unwrap();
    };
    cluster.kill(2);
    Scrape::until(&cluster, 0, "coterie_members{state=\"alive\"}", 2).await;
    Scrape::until(&cluster, 0, WITHOUT_QUORUM, 0).await;
    let partitions = cluster.answer(0).await.partitions;
    Scrape::until(&cluster, 0, "coterie_partitions_under_replicated", partitions).await;
    write_and_read(3).await;

    cluster.kill(1);
    Scrape::until(&cluster, 0, WITHOUT_QUORUM, partitions).await;
    Scrape::until(&cluster, 0, "coterie_partitions_unavailable", partitions).await;
    write_and_read(5).await;
    let scrape = Scrape::of(&cluster, 0).await;
    for method in ["BatchSet", "BatchGet"] {
        scrape.assert_result("coterie_requests_total", method, "ok", 2);
        scrape.assert_result("coterie_batch_keys_total", method, "ok", 3);
        scrape.assert_result("coterie_batch_keys_total", method, "unavailable", 5);
    }

    cluster.spawn(1);
    Scrape::until(&cluster, 0, WITHOUT_QUORUM, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_and_shorter_stall_is_counted() {
    let mut cluster = Cluster::start_with(1, "[clock]\nmax_skew = \"7s\"\n").await;
    assert!(Scrape::of(&cluster, 0).await.is("coterie_clock_max_skew_seconds", 7));
    // The next timer is at most a second away, so both pauses delay it by more than a second.
    for pause_ms in [3500, 2200] {
        let stalls = async |cluster: &Cluster| {
            Scrape::of(cluster, 0).await.value("coterie_gossip_stalls_total")
        };
        let before = stalls(&cluster).await;
        cluster.signal(0, Signal::STOP);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        cluster.signal(0, Signal::CONT);
        let failure = format!("a pause of {pause_ms} ms is not counted");
        wait_until(SEEN_WITHIN, &failure, async || stalls(&cluster).await > before).await;
        assert!(stalls(&cluster).await - before < 1.5, "one pause is counted twice");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fingerprint_tells_clusters_of_the_same_name_apart() {
    let mut cluster = Cluster::start(2).await;
    let scrape = Scrape::of(&cluster, 0).await;
    let info = scrape.cluster_info();
    let (name, fingerprint) = info.split_once("cluster_fingerprint=").unwrap();
    assert_eq!(fingerprint.trim_matches(['"', '}']).len(), 12, "{info}");
    cluster.restart(1).await;
    assert_eq!(Scrape::of(&cluster, 1).await.cluster_info(), info);

    // The first cluster already has a turn.
    let twin = Scrape::of(&Cluster::plan(None, 2).run().await, 0).await;
    assert!(twin.cluster_info().starts_with(name), "{}", twin.cluster_info());
    assert_ne!(twin.cluster_info(), info);
}

fn gauge_by_peer() -> Scrape {
    Scrape::parse("# HELP a What it is.\n# TYPE a gauge\na{peer=\"x\"} 1\n").unwrap()
}

#[test]
#[should_panic(expected = "are not all labels in")]
fn a_label_that_nothing_has_is_noticed() {
    let scrape = gauge_by_peer();
    scrape.assert_labels("max by (peer) (a{peer!=\"y\"}) {{ $labels.peer }}");
    scrape.assert_labels("max by (node) (a)");
}

#[test]
#[should_panic(expected = "a: reason")]
fn a_label_that_one_metric_lacks_is_noticed() {
    let scrape = gauge_by_peer();
    scrape.assert_labels("a{reason=\"full\"}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_quorum_stays_ready_and_tells_how_old_its_hints_are() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client_of(0);
    cluster.kill(2);
    let began = Instant::now();
    client.set("key", "value").await.unwrap();
    let age = |scrape: &Scrape| scrape.value("coterie_hints_age_max_seconds");
    wait_until(SEEN_WITHIN, "no hint has an age", async || {
        // Whoever holds the hint, one of the two that are left.
        let (one, other) = (Scrape::of(&cluster, 0).await, Scrape::of(&cluster, 1).await);
        let oldest = age(&one).max(age(&other));
        assert!(oldest < began.elapsed().as_secs_f64() + 1.0, "{oldest} s");
        oldest > 0.0
    })
    .await;

    cluster.kill(1);
    client.set("key", "value").await.unwrap_err();
    Scrape::until(&cluster, 0, "coterie_members{state=\"alive\"}", 1).await;
    for path in ["/readyz", "/healthz"] {
        let (code, text) = http_get(cluster.place(0).admin, path).await.unwrap();
        assert_eq!(code, 200, "{path}: {text}");
    }
    assert!((Scrape::of(&cluster, 0).await.value("coterie_ready") - 1.0).abs() < 0.5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_shows_who_it_is_and_what_it_sees() {
    let mut cluster = Cluster::start(3).await;
    let scrape = Scrape::of(&cluster, 0).await;
    let has = |series: &str, labels: &[&str]| {
        let is_it = |key: &&String| {
            key.starts_with(series) && labels.iter().all(|label| key.contains(label))
        };
        scrape.samples.keys().any(|key| is_it(&key))
    };
    assert!(has("target_info{", &["service_name=\"coterie\"", "service_instance_id=\""]));
    let version = format!("version=\"{}\"", env!("CARGO_PKG_VERSION"));
    assert!(has("coterie_build_info{", &[&version, "node=\"node-0\"", "durability=\"fsync\""]));
    for (series, least) in [
        ("coterie_ready", 1.0),
        ("coterie_uptime_seconds", 0.001),
        ("coterie_placement_number", 1.0),
        ("coterie_streams", 2.0),
        ("coterie_store_free_bytes", 1.0),
        ("coterie_store_table_bytes", 0.0),
        ("coterie_store_reserved_bytes", 1e6),
        ("coterie_store_unreclaimable_bytes", 0.0),
        ("coterie_store_reads_deferred_total", 0.0),
        ("coterie_memory_budget_bytes", 1e8),
        ("coterie_memory_part_bytes{part=\"memtables\"}", 1.0),
        ("coterie_memory_part_bytes{part=\"peer_connections\"}", 1.0),
        ("coterie_memory_part_limit_bytes{part=\"block_cache\"}", 1e6),
        ("coterie_memory_part_limit_bytes{part=\"record_cache\"}", 1e6),
        ("coterie_collection_rounds_refused_total", 0.0),
        ("coterie_gossip_datagrams_total{direction=\"in\"}", 1.0),
        ("coterie_gossip_datagrams_total{direction=\"out\"}", 1.0),
        #[cfg(target_os = "linux")]
        ("process_resident_memory_bytes", 1e6),
        #[cfg(target_os = "linux")]
        ("process_cpu_seconds_total", 0.0),
    ] {
        let is_reached = async || Scrape::of(&cluster, 0).await.value(series) >= least;
        wait_until(SEEN_WITHIN, &format!("{series} is below {least}"), is_reached).await;
    }
    assert!(scrape.value("coterie_stuck").abs() < 0.5);
    assert!((scrape.value("coterie_members{state=\"alive\"}") - 3.0).abs() < 0.5);

    let scrape = scrape.with_optional().await;
    for (name, place) in documented() {
        assert!(scrape.families.contains_key(&name), "{place} speaks of {name}");
    }
    let questions = questions();
    assert!(questions.len() > 40, "hardly anything is asked: {questions:#?}");
    questions.iter().for_each(|question| scrape.assert_labels(question));

    cluster.kill(2);
    let client = cluster.client_of(0);
    wait_until(SEEN_WITHIN, "node-2 is dead, and still shown as alive", async || {
        client.set("key", "value").await.unwrap();
        let scrape = Scrape::of(&cluster, 0).await;
        let reached = |peer: &str| {
            let start = format!("coterie_peer_reachable{{peer=\"{peer}\"");
            let found = scrape.samples.iter().find(|sample| sample.0.starts_with(&start));
            *found.unwrap_or_else(|| panic!("{peer} is not shown")).1 > 0.5
        };
        assert!(reached("node-1"));
        !reached("node-2") && scrape.value("coterie_members{state=\"alive\"}") < 2.5
    })
    .await;
}
