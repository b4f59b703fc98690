//! `register transact`, `register query`, and items of register groups in the other commands.

use anyhow::ensure;
use serde_json::{Value, json};

use super::session::Session;
use crate::cluster::{Cluster, FULL_SIZE};
use crate::common::{PATIENCE, eventually};
use crate::process::Signal;

/// Control characters would make the snapshot a binary file.
const FILTERS: &[(&str, &str)] = &[
    (r#"(with --page-token |"page_token":")[\w+/=]+"#, "$1[token]"),
    (r#""(expires_ms|ttl_ms)":\d+"#, r#""$1":[ms]"#),
    (r"\b\d{10,}\b", "[version]"),
    (r"\(os error \d+\)", "(os error)"),
    ("\x1b", "␛"),
];

async fn start(nodes: u16) -> (Cluster, Session) {
    let cluster = Cluster::start_with(nodes, FULL_SIZE).await;
    let mut session = Session::of(&cluster);
    session.only(&cluster, 0);
    session.until(r#"coterie register transact g '[{"op":"get","sort":"a"}]'"#).await;
    (cluster, session)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn items_change_together_or_not_at_all() {
    let (mut cluster, mut session) = start(1).await;
    let deliver = r#"'[{"op":"set","sort":"msg/1","value":"hello","if_absent":true},{"op":"increment","sort":"unread"}]'"#;
    for line in [
        &format!("coterie register transact inbox/7 {deliver}"),
        &format!("coterie register transact inbox/7 {deliver}"),
        &format!("coterie register transact inbox/7 {deliver} -o json"),
        r#"echo '[{"op":"set","sort":"msg/2","value_b64":"/wA=","ttl":"1h"},{"op":"increment","sort":"unread","delta":2},{"op":"delete","sort":"draft"},{"op":"get","sort":"msg/1","if_value":"hello"}]' | coterie register transact inbox/7 -o json"#,
        r#"version=$(coterie register get inbox/7 --sort msg/2 -o json | cut -d'"' -f4 | grep '^[0-9]'); printf '[{"op":"get","sort":"unread","if_version":"%s"},{"op":"expire","sort":"msg/2","never":true}]' $version | coterie register transact inbox/7 -"#,
        r#"coterie register transact inbox/7 '[{"op":"delete","sort":"unread"},{"op":"expire","sort":"draft","ttl":"1h"}]'"#,
        r#"coterie register transact inbox/7 '[{"op":"delete","sort":"unread"},{"op":"increment","sort":"msg/1"}]'"#,
        r#"coterie register transact inbox/7 '[{"op":"increment","sort":"msg/1"}]' -o json"#,
        r#"coterie register transact inbox/7 '[{"op":"delete","sort":"unread","if_absnet":true}]'"#,
        r#"coterie register transact inbox/7 '[{"op":"delete","sort":"unread"},{"op":"get","sort":"unread"}]' -o json"#,
        r#"coterie register transact inbox/7 '[{"op":"delete" "sort":"unread"}]'"#,
        "coterie register transact 'inbox/{7}' '[]'",
        "coterie register query inbox/7 -o json",
    ] {
        session.run(line).await;
    }
    cluster.kill(0);
    session.note("the node is killed");
    session.run(&format!("coterie register transact inbox/7 {deliver} --timeout 400ms")).await;
    session.run("coterie register query inbox/7 --timeout 400ms").await;
    session.filtered_is("register-transactions", FILTERS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counters_and_ranges_guard_writes_and_ranges_are_deleted() {
    let (_cluster, mut session) = start(1).await;
    session.until("coterie register delete-range g --all").await;
    let order = r#"'[{"op":"increment","sort":"stock","delta":-1,"if_at_least":1},{"op":"set","sort":"order/1","value":"tea"}]'"#;
    for line in [
        "coterie register increment shop --sort stock --if-at-most 0",
        "coterie register increment shop --sort stock --if-at-most 0",
        "coterie register increment shop --if-at-most 0 --if-absent",
        &format!("coterie register transact shop {order}"),
        &format!("coterie register transact shop {order}"),
        r#"coterie register transact shop '[{"op":"require_empty","prefix":"order/"},{"op":"delete_range","all":true}]' -o json"#,
        r#"coterie register transact shop '[{"op":"delete_range"}]'"#,
        r#"seen=$(coterie register query shop --range-version 2>&1 >/dev/null | cut -d' ' -f3); printf '[{"op":"require_unchanged","range_version":"%s"},{"op":"delete_range","prefix":"order/"}]' $seen | coterie register transact shop"#,
        "coterie register delete-range shop --prefix ''",
        "coterie register delete-range shop --numeric",
        "coterie register delete-range 'a{b}' --all -o json",
        "coterie register delete-range shop --lt a -o json",
        "coterie register delete-range shop --all",
        "coterie register reopen shop --allow-torn",
        "coterie register reopen app --tag --allow-torn -o json",
        "coterie register reopen 'a{b}' --allow-torn",
        "coterie register reopen '' --allow-torn -o json",
    ] {
        session.run(line).await;
    }
    session.filtered_is("register-ranges", FILTERS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn items_are_queried_and_shown_by_group_and_sort_key() {
    let (_cluster, mut session) = start(1).await;
    for line in [
        "coterie register query cart/7",
        "coterie register set cart/7 --sort milk 2 --if-absent",
        "coterie register set cart/7 --sort milk 3 --if-absent",
        "coterie register increment cart/7 --sort eggs 12",
        "coterie register update cart/7 --sort bread -- printf 1",
        "coterie register expire cart/7 --sort bread 1h",
        "coterie register watch cart/7 --sort milk --after 0",
        "coterie register lock cart/7 --sort checkout -- coterie register query cart/7 --keys-only",
        "coterie register set cart/70 --sort tea 1 && coterie register set cart/7 'no item'",
        "coterie register get cart/7 --sort tea",
        "coterie register get 'cart/7{cart/7}milk'",
        "coterie register query cart/7",
        "coterie register query cart/7 --gt bread --lte milk --reverse",
        "coterie register query cart/7 --gte eggs --lt milk --keys-only",
        "coterie register query cart/7 --prefix b -o json",
        "coterie register query cart/7 --limit 2",
        "token=$(coterie register query cart/7 --limit 2 -o json 2>&1 >/dev/null | cut -d'\"' -f4); \
         coterie register query cart/7 --page-token \"$token\"",
        "coterie register scan | LC_ALL=C sort",
        "coterie register scan cart/70 --keys",
        "coterie register scan cart/70 -o json",
        "coterie explain --register cart/7 --sort milk | grep ^register",
        "coterie explain --register cart/7 --sort milk -o json | head -n 4",
        "coterie register delete cart/7 --sort milk && coterie register query cart/7 --prefix m",
        "coterie query cart/7",
        "coterie register get cart/7 --sort $(printf %04082d 0)",
        "coterie register query ''",
        "coterie register query 'a{b}' -o json",
    ] {
        session.run(line).await;
    }
    session.note("sort keys with control characters, and with a byte that is not UTF-8");
    for line in [
        r#"coterie register transact odd '[{"op":"set","sort":"\t\u001b[2J\n","value":"a\tb"}]'"#,
        r#"coterie register set odd --sort "$(printf '\377')" binary"#,
        "coterie register query odd --limit 1 2>/dev/null",
        "coterie register query odd -o json",
        r#"coterie explain --register odd --sort "$(printf '\033[2J\n\377')" | grep ^register"#,
    ] {
        session.run(line).await;
    }
    session.filtered_is("register-groups", FILTERS);
}

/// Runs `load`, until a list of `coterie top` has exactly these rows.
async fn until_listed(session: &Session, load: &str, list: &str, fields: &[&str], rows: Value) {
    eventually(PATIENCE, async || {
        session.unrecorded(load).await;
        let top: Value =
            serde_json::from_str(&session.unrecorded("coterie top -o json").await.out)?;
        let row = |row: &Value| fields.iter().map(|field| row[field].clone()).collect::<Value>();
        let mut listed: Vec<Value> = top[list].as_array().unwrap().iter().map(row).collect();
        // Any request of the setup may have been slow.
        listed.retain(|row| list != "slow" || row[0] == "stuck");
        listed.sort_by_key(Value::to_string);
        listed.dedup();
        ensure!(Value::from(listed) == rows, "{top:#}");
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn top_lists_groups_transactions_and_queries() {
    let (mut cluster, session) = start(3).await;
    let value = "v".repeat(2048);
    let steps = json!([
        {"op": "set", "sort": "body", "value": value},
        {"op": "increment", "sort": "\u{1b}count"},
    ]);
    let write = format!("coterie register transact doc '{steps}'");
    let names = ["kind", "key", "group", "sort"];
    let group = json!(["register", "doc{doc}", "doc", ""]);
    until_listed(&session, &write, "busiest", &names, json!([group])).await;
    // The journal has held the large value too, but is not a key.
    until_listed(&session, "true", "largest", &names, json!([group])).await;
    until_listed(&session, "true", "largest", &["items"], json!([[2]])).await;
    let text = session.unrecorded("coterie top --scan").await.out;
    assert!(text.contains("of 2 records") && !text.contains("register item"), "{text}");
    assert_eq!(text.matches("register group").count(), 1, "{text}");

    for node in [1, 2] {
        cluster.signal(node, Signal::STOP);
    }
    let stuck = r#"
        coterie register transact stuck '[{"op":"delete","sort":"a"}]' --pinned --timeout 1s &
        coterie register query stuck --pinned --timeout 1s; wait"#;
    let slow = json!([["stuck", "", "query"], ["stuck", "a", "transact"]]);
    until_listed(&session, stuck, "slow", &["group", "sort", "operation"], slow).await;
    for node in [1, 2] {
        cluster.signal(node, Signal::CONT);
    }
}
