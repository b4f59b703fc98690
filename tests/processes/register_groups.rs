//! Transactions and queries of register groups, through the Rust client.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use coterie::client::registers::{Change, Condition, Group, Item, Query, Registers, Step};
use coterie::client::{Error, ErrorKind, Options};
use futures_util::future::join_all;

use crate::cluster::Cluster;
use crate::common::{assert_says, wait_until};

const LONG: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const MIB: usize = 1 << 20;

/// The registers, once every node serves register groups.
async fn ready(cluster: &Cluster) -> Registers {
    for node in 0..cluster.size() {
        let group = cluster.client_of(node).registers().group("ready");
        let serves = async || group.transact([Step::get("")]).await.is_ok();
        wait_until(LONG, "no register groups", serves).await;
    }
    cluster.client(Options { timeout: LONG, ..Options::default() }).registers()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn sorts(items: &[Item]) -> Vec<String> {
    items.iter().map(|item| text(&item.sort)).collect()
}

/// Every item, as `sort=value`.
async fn contents(group: &Group) -> Vec<String> {
    let items = group.query(Query::all()).collect().await.unwrap();
    items.iter().map(|item| format!("{}={}", text(&item.sort), text(&item.value))).collect()
}

#[track_caller]
fn assert_refused(error: &Error, reason: &str, parts: &[&str]) {
    assert_eq!((error.reason(), error.outcome_is_known()), (reason, true), "{error}");
    assert_says(error.message(), parts);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_takes_effect_whole_or_not_at_all() {
    let cluster = Cluster::start(3).await;
    let registers = ready(&cluster).await;
    one_failed_condition_stops_every_step(&registers.group("inbox/7")).await;
    a_step_that_cannot_run_is_named(&registers.group("typed")).await;
    steps_set_keep_and_remove_ttls(&registers.group("ttls")).await;
    single_calls_and_scans_reach_the_same_items(&registers).await;

    for method in ["Transact", "Query"] {
        let series =
            format!("coterie_register_requests_total{{method=\"{method}\",result=\"ok\"}}");
        let before = cluster.metric(0, &series).await.unwrap();
        let group = cluster.client_of(0).registers().group("counted");
        group.transact([Step::get("a")]).await.unwrap();
        contents(&group).await;
        assert!(cluster.metric(0, &series).await.unwrap() > before, "{series}");
    }
}

async fn one_failed_condition_stops_every_step(inbox: &Group) {
    let deliver = |body| {
        let message = Step::set("msg/42", body).when(Condition::Absent);
        inbox.transact([Step::increment("unread", 1), message])
    };
    let first = deliver("hello").await.unwrap();
    assert!(first.succeeded);
    assert_eq!(first.steps[0].integer(), Some(1));
    let message = first.steps[1].register.clone().unwrap();
    assert_eq!(message.value, "hello");
    assert_eq!(message.version, first.steps[0].register.as_ref().unwrap().version);

    let second = deliver("again").await.unwrap();
    assert!(!second.succeeded);
    assert!(!second.steps[0].condition_failed && second.steps[1].condition_failed);
    assert_eq!(second.steps[1].register.as_ref(), Some(&message));
    assert_eq!(contents(inbox).await, ["msg/42=hello", "unread=1"]);

    let read = inbox.transact([
        Step::delete("msg/42").when(Condition::Version(message.version)),
        Step::delete("msg/43"),
        Step::increment("unread", -1).when(Condition::Value("1".into())),
        Step::get("closed").when(Condition::Absent),
    ]);
    let deleted: Vec<_> = read.await.unwrap().steps.iter().map(|step| step.deleted).collect();
    assert_eq!(deleted, [true, false, false, false]);
    assert_eq!(contents(inbox).await, ["unread=0"]);
}

async fn a_step_that_cannot_run_is_named(group: &Group) {
    group.set("word", "one").await.unwrap();
    let error =
        group.transact([Step::set("a", "1"), Step::increment("word", 1)]).await.unwrap_err();
    assert_refused(&error, "NOT_AN_INTEGER", &["steps[1]"]);
    assert_eq!(error.step(), Some(1));
    let absent = group.transact([Step::set("a", "1"), Step::expire("b", None)]).await.unwrap();
    assert!(!absent.succeeded && absent.steps[1].condition_failed);
    assert_eq!(contents(group).await, ["word=one"]);
}

async fn steps_set_keep_and_remove_ttls(group: &Group) {
    let expiring = ["kept", "removed", "replaced"].map(|sort| Step::set(sort, "1").ttl(HOUR));
    group.transact(expiring).await.unwrap();
    let changes = [
        Step::increment("created", 1).ttl(HOUR),
        Step::set("gone", "1").ttl(Duration::from_millis(1)),
        Step::set("kept", "2").keep_ttl(),
        Step::expire("removed", None),
        Step::set("replaced", "2"),
    ];
    assert!(group.transact(changes).await.unwrap().succeeded);
    wait_until(LONG, "an item has not expired", async || contents(group).await.len() == 4).await;
    let items = group.query(Query::all()).collect().await.unwrap();
    let expires: Vec<_> = items.iter().map(|item| item.ttl.is_some()).collect();
    assert_eq!(sorts(&items), ["created", "kept", "removed", "replaced"]);
    assert_eq!(expires, [true, true, false, false]);
}

async fn single_calls_and_scans_reach_the_same_items(registers: &Registers) {
    let group = registers.group("single");
    let create = group.transact([Step::set("a", "1"), Step::set("b", "1")]);
    let (watched, created) = tokio::join!(group.watch("a", 0, LONG), create);
    assert_eq!(watched.unwrap(), created.unwrap().steps[0].register);
    assert_eq!(group.increment("a", 1).await.unwrap().integer(), Some(2));
    assert!(group.expire("a", Some(HOUR)).await.unwrap().register.unwrap().ttl.is_some());
    assert!(group.delete("b").await.unwrap().deleted);
    group.update("{c}", |_| Change::set("3")).await.unwrap();
    assert_eq!(group.get("{c}").await.unwrap().unwrap().value, "3");
    registers.group("single2").set("other", "4").await.unwrap();
    registers.set("single", "5").await.unwrap();
    assert_eq!(contents(&group).await, ["a=2", "{c}=3"]);

    let mut scan = registers.scan("single");
    let mut found = Vec::new();
    while let Some(page) = scan.next().await.unwrap() {
        let name = |(group, sort): (bytes::Bytes, bytes::Bytes)| text(&group) + " " + &text(&sort);
        found.extend(page.iter().map(|entry| entry.item().map_or_default(name)));
    }
    found.sort();
    assert_eq!(found, ["", "single a", "single {c}", "single2 other"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_page_shows_the_same_total_during_concurrent_transfers() {
    const ACCOUNTS: usize = 5;
    const CLIENTS: usize = 6;
    const TRANSFERS: usize = 30;
    let cluster = Cluster::start(3).await;
    let bank = ready(&cluster).await.group("bank");
    let account = |number: usize| format!("account/{}", number % ACCOUNTS);
    bank.transact((0..ACCOUNTS).map(|it| Step::set(account(it), "100"))).await.unwrap();

    let through = |node: usize| cluster.client_of(node % 3).registers().group("bank");
    let is_done = AtomicBool::new(false);
    let transfer = async |client: usize| {
        let bank = through(client);
        for round in 0..TRANSFERS {
            let amount = i64::try_from(1 + client + round).unwrap();
            let steps = [
                Step::increment(account(client + round), -amount),
                Step::increment(account(client + round + 1 + round % 3), amount),
                Step::increment("transfers", 1),
            ];
            assert!(bank.transact(steps).await.unwrap().succeeded);
        }
    };
    let audit = async |node: usize| {
        let bank = through(node);
        let mut states = Vec::new();
        while !is_done.load(Relaxed) {
            let mut accounts = bank.query(Query::all().prefix("account/"));
            let page = accounts.next_page().await.unwrap().unwrap();
            let balances: Vec<i64> =
                page.iter().map(|it| text(&it.value).parse().unwrap()).collect();
            assert_eq!((balances.len(), balances.iter().sum()), (ACCOUNTS, 500_i64), "{page:?}");
            states.push(balances);
        }
        states.dedup();
        assert!(states.len() > 2, "the queries did not overlap the transfers");
    };
    let transfers = async {
        join_all((0..CLIENTS).map(&transfer)).await;
        is_done.store(true, Relaxed);
    };
    tokio::join!(transfers, join_all((0..3).map(&audit)));
    let count = bank.get("transfers").await.unwrap().unwrap();
    assert_eq!(count.value, (CLIENTS * TRANSFERS).to_string());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_cover_a_range_in_order_on_any_node() {
    let cluster = Cluster::start(3).await;
    let registers = ready(&cluster).await;
    let log = registers.group("log");
    let all: Vec<String> = (0..600).map(|number| format!("{number:03}")).collect();
    for chunk in all.chunks(256) {
        log.transact(chunk.iter().map(|sort| Step::set(sort.clone(), "v"))).await.unwrap();
    }
    let found = async |query| sorts(&log.query(query).collect().await.unwrap());
    let reversed = |sorts: &[String]| sorts.iter().rev().cloned().collect::<Vec<_>>();
    assert_eq!(found(Query::all()).await, all);
    assert_eq!(found(Query::all().reverse()).await, reversed(&all));
    assert_eq!(found(Query::all().prefix("12")).await, all[120..130]);
    assert_eq!(found(Query::all().gt("010").lte("400")).await, all[11..=400]);
    assert_eq!(found(Query::all().gte("010").lt("400").reverse()).await, reversed(&all[10..400]));
    assert_eq!(found(Query::all().limit(300)).await, all[..300]);
    assert_eq!(found(Query::all().gt("3").lt("2")).await, all[..0]);
    assert_eq!(found(Query::all().gte(format!("598{}", "9".repeat(4093)))).await, ["599"]);
    let first = log.query(Query::all().keys_only()).next().await.unwrap().unwrap();
    assert_eq!((first.value.len(), first.type_name), (0, "string"));

    let mut newest = log.query(Query::all().reverse().limit(2));
    assert_eq!(sorts(&newest.collect().await.unwrap()), ["599", "598"]);
    let resumed = Query::all().page_token(newest.page_token().unwrap());
    for node in 0..3 {
        let log = cluster.client_of(node).registers().group("log");
        let next = log.query(resumed.clone().reverse()).next().await.unwrap().unwrap();
        assert_eq!(next.sort, "597");
    }
    for (group, query) in [
        ("log", resumed.clone()),
        ("log", resumed.clone().reverse().prefix("5")),
        ("other", resumed.reverse()),
    ] {
        let error = registers.group(group).query(query).next().await.unwrap_err();
        assert_refused(&error, "INVALID_REQUEST", &["another group, range or direction"]);
    }

    // The first page may now have only tombstones.
    log.transact(all[..256].iter().cloned().map(Step::delete)).await.unwrap();
    assert_eq!(found(Query::all()).await, all[256..]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_may_reach_each_limit_and_is_refused_whole_beyond_it() {
    let cluster = Cluster::start(3).await;
    let registers = ready(&cluster).await;
    let group = registers.group("g");
    let sets = |count: usize, bytes: usize| -> Vec<Step> {
        (0..count).map(|sort| Step::set(sort.to_string(), vec![b'v'; bytes])).collect()
    };
    for (steps, why) in [
        (vec![], "steps: a transaction must have 1 to 256 steps, but this one has 0"),
        (sets(257, 1), "1 to 256 steps, but this one has 257"),
        (sets(1, MIB + 1), "steps[0].value: a value is limited to 1048576 bytes"),
        (sets(5, 900_000), "limited to 4194304 bytes in total"),
        (vec![Step::set("a", "1"), Step::get("a")], "steps[1].sort: an item can have only one"),
        (vec![Step::set(vec![b's'; 4092], "1")], "steps[0].sort: a sort key in this group"),
        (vec![Step::set("a", "1").ttl(Duration::MAX)], "steps[0].ttl_ms"),
    ] {
        assert_refused(&group.transact(steps).await.unwrap_err(), "INVALID_REQUEST", &[why]);
    }
    assert_eq!(contents(&group).await, [""; 0]);
    for (name, why) in [("", "must not be empty"), ("a{b}", "must not contain a brace")] {
        let group = registers.group(name);
        for error in [
            group.transact(sets(1, 1)).await.unwrap_err(),
            group.query(Query::all()).next().await.unwrap_err(),
            group.set("a", "1").await.unwrap_err(),
            group.get("a").await.unwrap_err(),
        ] {
            assert_eq!(error.kind(), ErrorKind::Invalid);
            assert_says(error.message(), &[why]);
        }
    }

    let longest = vec![b's'; 4091];
    group.transact([Step::set(longest.clone(), "1")]).await.unwrap();
    let found = group.query(Query::all().lte(longest.clone()).reverse()).next().await.unwrap();
    assert_eq!(found.unwrap().sort, longest);

    let full = registers.group("full");
    assert!(full.transact(sets(4, MIB)).await.unwrap().succeeded);
    let gets = || (0..4).map(|sort| Step::get(sort.to_string()));
    let read = full.transact(gets()).await.unwrap();
    assert!(read.steps.iter().all(|step| step.register.as_ref().unwrap().value.len() == MIB));
    let error = full.transact(gets().chain([Step::set("more", "1")])).await.unwrap_err();
    assert_refused(&error, "TRANSACTION_TOO_LARGE", &["4 MiB", "nothing was changed"]);
    assert_eq!(sorts(&full.query(Query::all()).collect().await.unwrap()), ["0", "1", "2", "3"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_nothing_is_served_and_no_transaction_is_torn() {
    let mut cluster = Cluster::start(3).await;
    let group = ready(&cluster).await.group("pair");
    let add = || [Step::increment("a", 1), Step::increment("b", 1)];
    group.transact(add()).await.unwrap();

    cluster.kill_at_once(&[1, 2]);
    let survivor = cluster.client_of(0).registers().with_timeout(Duration::from_secs(3));
    let survivor = survivor.group("pair");
    let error = survivor.query(Query::all()).next().await.unwrap_err();
    assert_refused(&error, "QUORUM_NOT_REACHED", &["majority"]);
    let error = survivor.transact(add()).await.unwrap_err();

    cluster.start_nodes([1, 2]).await;
    let found = contents(&ready(&cluster).await.group("pair")).await;
    let may_have_run = !error.outcome_is_known();
    assert!(found == ["a=1", "b=1"] || (may_have_run && found == ["a=2", "b=2"]), "{found:?}");
}
