//! Items of groups in `get`, `set`, `delete`, `query`, `delete-range` and the commands that show keys.

use serde_json::Value;

use super::session::Session;
use crate::cluster::{Cluster, FULL_SIZE, NO_EARLY_HINTS};

/// A token depends on the cluster. Control characters would make the snapshot a binary file.
const FILTERS: &[(&str, &str)] = &[
    (r#"(with --page-token |"page_token":")[\w+/=]+"#, "$1[token]"),
    ("\x00", "␀"),
    ("\x1b", "␛"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn items_are_written_queried_and_deleted() {
    let mut cluster = Cluster::start_with(1, FULL_SIZE).await;
    let mut session = Session::of(&cluster);
    for line in [
        "coterie query cart/7",
        "coterie set cart/7 --sort milk 2",
        "coterie set cart/7 --sort eggs 12 && coterie set cart/7 --sort bread 1 --ttl 1h",
        "coterie set cart/70 --sort tea 1 && coterie set cart/7 'an ordinary key'",
        "coterie get cart/7 --sort milk",
        "coterie get cart/7 --sort tea",
        "coterie query cart/7",
        "coterie query cart/7 --gt bread --lte milk --reverse",
        "coterie query cart/7 --gte eggs --lt milk --keys-only",
        "coterie query cart/7 --prefix m -o json",
        "coterie query cart/7 --count",
        "coterie query cart/7 --gt milk --count -o json",
        "coterie query cart/7 --limit 2",
        "token=$(coterie query cart/7 --limit 2 -o json 2>&1 >/dev/null | cut -d'\"' -f4); \
         coterie query cart/7 --page-token \"$token\"",
        "coterie scan cart/ | LC_ALL=C sort",
        "coterie scan cart/70 -o json",
        "coterie locate cart/7 --sort milk",
        "coterie explain cart/7 --sort milk",
        "coterie explain cart/7 --sort milk -o json | head -n 4",
        "coterie locate cart/7 --sort milk -o json | head -n 4",
        "coterie set cart/7 --sort milk 3 --causal-context AA==",
        "coterie query cart/7 --prefix milk",
        "coterie query cart/7 --prefix milk --all-siblings",
        "coterie query cart/7 --prefix milk --all-siblings -o json",
        "coterie delete cart/7 --sort milk --context-from-get",
        "coterie delete-range cart/7",
        "coterie delete-range cart/7 --prefix '' -o json",
        "coterie delete-range cart/7 --prefix '' --gte eggs",
        "coterie delete-range cart/7 --gt --pinned 2>/dev/null",
        "coterie delete-range cart/7 --lt eggs",
        "coterie delete-range cart/7 --all -o json",
        "coterie scan cart/ | LC_ALL=C sort",
        "coterie set cart/7 --sort $(printf %0214d 0) 1",
        "coterie query $(printf %0220d 0) -o json",
        "coterie query ''",
    ] {
        session.run(line).await;
    }
    session.note(
        "sort keys with markup, control characters, a zero byte and a byte that is not UTF-8",
    );
    for line in [
        r#"coterie set odd --sort "$(printf '<b>"\t\033[2J\nx')" markup"#,
        r"printf 'group\tsort\tvalue\nodd\ta\000b\tzero\nodd\t\tempty\n' | coterie import -",
        r#"coterie set odd/2 --sort "$(printf '\377')" binary"#,
        "coterie query odd",
        "coterie scan odd -o json | LC_ALL=C sort",
        r#"coterie locate odd --sort "$(printf '<b>"\t\033[2J\nx\377')" | head -n 1"#,
    ] {
        session.run(line).await;
    }
    session.filtered_is("groups", FILTERS);
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn items_are_imported_and_exported_by_group_and_sort_key() {
    let mut cluster = Cluster::start(1).await;
    let mut session = Session::of(&cluster);
    for line in [
        r"printf 'Sort;Group;Value\r\nmilk;cart/7;2\r\n=1+1;cart/7;3\r\nx;;4\r\n' | coterie import -",
        r"printf 'user,day,total\nada,2026-03-01,9\n' > orders.csv",
        "coterie import orders.csv --group-column user --value-column total",
        "coterie import orders.csv --group-column user --sort-column day --value-column total",
        r#"echo '{"group":"ada","sort":2025,"value":1} {"group":"ada","value":2}' | tr ' ' '\n' | coterie import -"#,
        "coterie query ada",
        "coterie export --prefix cart/ --format csv",
        "coterie export cart.csv --prefix cart/ --group-columns && cat cart.csv",
        "coterie export cart.ndjson --prefix cart/ && cat cart.ndjson",
        "sed s/milk/tea/ cart.csv | coterie import -",
        "sed s/milk/tea/ cart.ndjson | coterie import -",
        "sed s/milk/tea/ cart.csv | coterie import - --group-column group",
        "sed s/milk/rice/ cart.ndjson | coterie import - --group-column group",
        "coterie query cart/7",
    ] {
        session.run(line).await;
    }
    session.note("beside an ordinary key, `group` and `sort` name no item");
    for line in [
        r"printf 'key,group,sort,value\nu/1,u/admins,1,ada\nu/3,,,joe\n,u/admins,2,bob\n' > users.csv",
        "coterie import users.csv",
        "coterie import users.csv --allow-loss columns",
        r#"echo '{"key":"u/2","group":"u/admins","sort":2,"value":"eve"}' | coterie import - --allow-loss columns"#,
        r"(cat cart.csv; echo u/4,sam,u/admins,3) | coterie import - --escaped",
        "coterie scan u/ | LC_ALL=C sort",
    ] {
        session.run(line).await;
    }
    session.is("groups-transfer");
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_item_stays_writable_with_allow_stale_when_a_quorum_is_out_of_reach() {
    let mut cluster = Cluster::start_with(5, NO_EARLY_HINTS).await;
    let mut session = Session::of(&cluster);
    let located = session.unrecorded("coterie locate cart/7 --sort milk -o json").await;
    let located: Value = serde_json::from_str(&located.out).unwrap();
    let replicas = [0, 1, 2].map(|at| {
        let name = located["homes"][at]["name"].as_str().unwrap();
        name.trim_start_matches("node-").parse::<usize>().unwrap()
    });
    session.only(&cluster, replicas[0]);
    session.run("coterie set cart/7 --sort milk 1 --consistency all").await;
    cluster.wait_without_hints().await;

    cluster.kill_at_once(&replicas[1..]);
    session.until("test $(coterie members | grep -c ' NO ') = 2").await;
    session.note("two of the group's three replicas are killed");
    for line in [
        "coterie query cart/7 --pinned --timeout 2s",
        "coterie delete-range cart/7 --all --pinned --timeout 2s",
        "coterie set cart/7 --sort milk 2 --context-from-get --pinned --timeout 2s",
        "coterie set cart/7 --sort milk 3 --context-from-get --allow-stale --pinned",
    ] {
        session.run(line).await;
    }
    // Two hints can acknowledge the write before the surviving replica has synced its copy.
    let query = "coterie query cart/7 --consistency one --all-siblings --pinned";
    session.until(&format!("{query} | grep -q 3")).await;
    session.run(query).await;
    // Which cause is reported depends on how far the nodes' retries have come.
    session.filtered_is("groups-stale", &[(r"(?m)^2>   because: .*\n", "")]);
}
