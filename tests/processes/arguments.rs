//! The cases of `tests/arguments.json`, with the CLI and the Rust client. The Python tests run them too.

use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use coterie::client::registers::{self, Change, Condition, Step};
use coterie::client::{
    Client, Error, ErrorKind, Options, Query, ReadOptions, SetEntry, UpdateOptions, WriteOptions,
};
use serde_json::{Map, Value, json};

use crate::cluster::Cluster;
use crate::common::{assert_says, wait_until};
use crate::process::coterie;

const LONG: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

static TABLE: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(include_str!("../arguments.json")).unwrap());

/// One call with its arguments.
#[derive(Debug)]
struct Case {
    call: &'static str,
    name: String,
    given: Map<String, Value>,
}

/// Applies the bounds of a case to either kind of query.
macro_rules! range {
    ($query:ty, $case:expr) => {
        $case.given.iter().fold(<$query>::all(), |query, (name, bound)| {
            let bound = bound.as_str().unwrap_or_default().to_owned();
            match name.as_str() {
                "prefix" => query.prefix(bound),
                "gte" => query.gte(bound),
                "gt" => query.gt(bound),
                "lte" => query.lte(bound),
                "lt" => query.lt(bound),
                _ => query,
            }
        })
    };
}

fn items(list: &'static Value) -> impl Iterator<Item = &'static Value> {
    list.as_array().into_iter().flatten()
}

/// Gives a key, an item, a register and a register item the value `old`, with a TTL.
async fn fill(client: &Client, name: &str) {
    let (name, registers) = (|| name.to_owned(), client.registers());
    let expiring = WriteOptions { ttl: Some(HOUR), ..WriteOptions::default() };
    client.set_with(name(), "old", &expiring).await.unwrap();
    client.group(name()).set_with("sort", "old", &expiring).await.unwrap();
    registers.set(name(), "old").ttl(HOUR).await.unwrap();
    registers.group(name()).set("sort", "old").ttl(HOUR).await.unwrap();
}

/// Those of the four values that exist and have a TTL, sorted.
async fn expiring(client: &Client, name: &str) -> Vec<Bytes> {
    let (name, registers, plain) = (|| name.to_owned(), client.registers(), ReadOptions::default());
    let keys = [
        client.get_with(name(), &plain).await.unwrap(),
        client.group(name()).get_with("sort", &plain).await.unwrap(),
    ];
    let held = [registers.get(name()).await, registers.group(name()).get("sort").await];
    let held =
        held.into_iter().filter_map(Result::unwrap).filter_map(|it| it.ttl.and(Some(it.value)));
    let keys = keys.into_iter().filter_map(|it| it.expires_ms.and(it.value));
    let mut values: Vec<Bytes> = keys.chain(held).collect();
    values.sort();
    values
}

/// Runs every case that `caller` can express. `run` returns the outcome, and what was said.
async fn check(caller: &str, run: impl AsyncFn(&str, &Case) -> (&'static str, String)) {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(Options { timeout: LONG, ..Options::default() });
    let ready = client.registers().group("ready");
    let has_ranges = async || ready.delete_range(registers::Query::all()).await.is_ok();
    wait_until(LONG, "no ranges", has_ranges).await;
    let mut number = 0;
    for row in items(&TABLE["cases"]) {
        let cases = ["accepted", "keeps_ttl", "refused", "unreachable"].into_iter();
        let cases = cases.flat_map(|outcome| items(&row[outcome]).map(move |it| (outcome, it)));
        for (expected, given) in cases.filter(|(_, given)| given["except"] != caller) {
            let is_missing = |call: &Value| items(&TABLE["missing"][caller]).any(|it| it == call);
            for call in items(&row["calls"]).filter(|call| !is_missing(call)) {
                number += 1;
                let own = format!("case-{number}");
                fill(&client, &own).await;
                let mut given = given.as_object().unwrap().clone();
                given.remove("except");
                let name = match given.remove("name") {
                    Some(name) if name == "" => String::new(),
                    Some(_) => format!("absent-{number}"),
                    None => own.clone(),
                };
                let case = Case { call: call.as_str().unwrap(), name, given };
                let (outcome, said) = run(&cluster.addresses()[0], &case).await;
                assert_eq!(outcome, expected.replace("keeps_ttl", "accepted"), "{case:?}: {said}");
                if expected != "accepted" {
                    let first = if expected == "keeps_ttl" { "new" } else { "old" };
                    let values = expiring(&client, &own).await;
                    assert_eq!(values, [first, "old", "old", "old"], "{case:?}");
                }
            }
        }
    }
    assert_ne!(number, 0, "the table has no case");
}

fn duration_text(seconds: &Value) -> String {
    format!("{}us", seconds.as_f64().unwrap() * 1e6)
}

fn command_line(Case { call, name, given }: &Case) -> Vec<String> {
    let mut given = given.clone();
    for key in ["ttl", "timeout"] {
        given.entry(key).and_modify(|seconds| *seconds = duration_text(seconds).into());
    }
    let (kind, verb) = call.split_once('.').unwrap();
    if kind == "step" {
        given.insert("op".into(), verb.into());
        if verb == "set" {
            given.extend([("sort".into(), "sort".into()), ("value".into(), "new".into())]);
        }
        return vec![
            "register".into(),
            "transact".into(),
            name.clone(),
            json!([given]).to_string(),
        ];
    }
    let mut words: Vec<String> =
        kind.starts_with("register").then(|| "register".into()).into_iter().collect();
    words.extend([verb.replace('_', "-"), name.clone()]);
    if kind.ends_with("item") && verb != "delete_range" {
        words.push("--sort=sort".into());
    }
    match verb {
        "set" => words.push("new".into()),
        "expire" => words.push(given.remove("ttl").unwrap().as_str().unwrap().into()),
        _ => {}
    }
    for (key, value) in given {
        let flag = key.replace('_', "-").replace("context", "causal-context");
        words.push(value.as_str().map_or(format!("--{flag}"), |text| format!("--{flag}={text}")));
    }
    if ["update", "lock"].contains(&verb) {
        words.extend(["--", "printf", "new"].map(String::from));
    }
    words
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cli_follows_the_table() {
    check("cli", async |address, case| {
        let mut words = command_line(case);
        let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
        words.insert(end, format!("--addr={address}"));
        let said = coterie(&words.iter().map(String::as_str).collect::<Vec<_>>()).await;
        assert!(!said.err.contains("unexpected argument '--"), "{words:?}: {}", said.err);
        let outcome = match said.code {
            Some(0) => "accepted",
            Some(1 | 2) if said.err.contains("TLS") && !said.err.contains("empty") => "unreachable",
            Some(1 | 2) => "refused",
            Some(4) => "unreachable",
            _ => "failed",
        };
        (outcome, said.err)
    })
    .await;
}

async fn call(address: &str, case: &Case) -> Result<(), Error> {
    let duration =
        |key: &str| case.given.get(key).map(|it| Duration::from_secs_f64(it.as_f64().unwrap()));
    let options = Options { timeout: duration("timeout").unwrap_or(LONG), ..Options::default() };
    let mut builder = Client::builder().options(options);
    if let Some(token) = case.given.get("token") {
        builder = builder.token(token.as_str().unwrap());
    }
    let (client, name, ttl) = (builder.connect([address])?, case.name.clone(), duration("ttl"));
    let (items, held) = (client.group(name.clone()), client.registers());
    let group = held.group(name.clone());
    let (write, mut update) =
        (WriteOptions { ttl, ..WriteOptions::default() }, UpdateOptions::default());
    update.ttl = ttl;
    let conditions = [("if_absent", Condition::Absent), ("if_present", Condition::Present)];
    let conditions =
        conditions.into_iter().filter(|it| case.given.contains_key(it.0)).map(|it| it.1);
    let send = async |write: registers::Write| {
        let write = ttl.into_iter().fold(write, registers::Write::ttl);
        conditions.clone().fold(write, registers::Write::when).await.map(drop)
    };
    let range = range!(registers::Query, case);
    match case.call {
        "key.set" => client.set_with(name, "new", &write).await.map(drop),
        "key.set_many" => {
            let entry = SetEntry { ttl, ..SetEntry::set(name, "new") };
            client.set_many([entry]).await.remove(0).map(drop)
        }
        "key.update" => client.update(name, &update, |_| Some("new".into())).await.map(drop),
        "item.set" => items.set_with("sort", "new", &write).await.map(drop),
        "item.update" => items.update("sort", &update, |_| Some("new".into())).await.map(drop),
        "item.delete_range" => items.delete_range(range!(Query, case)).await.map(drop),
        "register.set" => send(held.set(name, "new")).await,
        "register.expire" => send(held.expire(name, ttl)).await,
        "register.increment" => send(held.increment(name, 1)).await,
        "register.lock" => held.lock(name, ttl.unwrap(), Duration::ZERO).await.map(drop),
        "register.update" => held.update(name, |_| Change::set("new")).await.map(drop),
        "register_item.set" => send(group.set("sort", "new")).await,
        "register_item.update" => group.update("sort", |_| Change::set("new")).await.map(drop),
        "register_item.update_items" => {
            group.update_items(["sort"], |_| vec![Change::set("new")]).await.map(drop)
        }
        "register_item.delete_range" => group.delete_range(range).await.map(drop),
        "step.set" => {
            let step = ttl.into_iter().fold(Step::set("sort", "new"), Step::ttl);
            group.transact([conditions.clone().fold(step, Step::when)]).await.map(drop)
        }
        "step.delete_range" => group.transact([Step::delete_range(range)]).await.map(drop),
        "step.require_empty" => group.transact([Step::require_empty(range)]).await.map(drop),
        unknown => panic!("the table has the unknown call {unknown}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rust_client_follows_the_table() {
    check("rust", async |address, case| match Box::pin(call(address, case)).await {
        Ok(()) => ("accepted", String::new()),
        Err(error) if error.kind() == ErrorKind::Invalid => ("refused", error.to_string()),
        Err(error) => ("unreachable", error.to_string()),
    })
    .await;
}

#[tokio::test]
async fn the_defaults_are_those_of_the_table() {
    let (defaults, options) = (&TABLE["defaults"], Options::default());
    assert_eq!(defaults["consistency"], format!("{:?}", options.consistency).to_lowercase());
    assert_eq!(defaults["strict"], options.strict);
    assert_eq!(defaults["timeout"], options.timeout.as_secs());
    assert_eq!(defaults["attempt_timeout"], options.attempt_timeout.as_secs_f64());

    let timeout = format!("[default: {}s]", defaults["timeout"]);
    let level = format!("[default: {}]", defaults["consistency"].as_str().unwrap());
    for command in ["get", "set", "delete", "query", "delete-range", "scan"] {
        assert_says(&coterie(&[command, "--help"]).await.out, &[&timeout, &level]);
    }
    for command in ["get", "set", "update", "transact", "query", "delete-range", "scan"] {
        assert_says(&coterie(&["register", command, "--help"]).await.out, &[&timeout]);
    }
    let ttl = format!("[default: {}s]", defaults["lock_ttl"]);
    assert_says(&coterie(&["register", "lock", "--help"]).await.out, &[&ttl]);
}
