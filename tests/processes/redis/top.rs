//! `coterie top`, with traffic in both key spaces.

use std::fmt::Write as _;

use coterie::client::SetEntry;
use coterie::proto::kv_client::KvClient;
use coterie::proto::{BatchGetRequest, Consistency, GetRequest, ScanRequest};
use serde_json::{Value, json};

use super::{LONG, Redis, address, connect, open_port, start};
use crate::cluster::{Cluster, http_get, single_node, until_ready};
use crate::common::{assert_says, eventually, get, wait_until};
use crate::process::{Signal, coterie};

const HOSTILE: &[u8] = b"secret\x1b[2J\n\xe2\x80\xae\xff";

async fn top(words: &str) -> Value {
    let words: Vec<&str> = ["top", "-o", "json"].into_iter().chain(words.split(' ')).collect();
    let said = coterie(&words).await;
    serde_json::from_str(&said.out).unwrap_or_else(|_| panic!("{}", said.err))
}

/// Some fields of each row of a list.
fn rows(top: &Value, list: &str, fields: &[&str]) -> Vec<Value> {
    let row = |row: &Value| fields.iter().map(|field| row[field].clone()).collect();
    top[list].as_array().unwrap().iter().map(row).collect()
}

/// Waits until a list has exactly these rows, and runs `load` before each look.
async fn until_listed(
    words: &str,
    (list, fields): (&str, &[&str]),
    expected: &[Value],
    mut load: impl AsyncFnMut(),
) -> Value {
    eventually(LONG, async || {
        load().await;
        let top = top(words).await;
        anyhow::ensure!(rows(&top, list, fields) == expected, "{top:#}");
        Ok(top)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_names_the_busy_large_and_slow_keys_of_the_whole_cluster() {
    let mut cluster = start(3, "partitions = 16\n").await;
    let (mut redis, client) = (connect(&cluster, 1).await, cluster.client_of(2));
    let asked = &format!("--addr {}", cluster.address(0));
    let group = client.group("cart");

    // A pipeline runs the commands of a key as one request, and a write reaches three nodes.
    let mut round = 0;
    let load = async || {
        round += 1;
        let mut pipeline = "INCR hits\r\n".repeat(30);
        (0..30).for_each(|at| write!(pipeline, "GET cold/{round}/{at}\r\n").unwrap());
        redis.send(pipeline).await;
        for _ in 0..60 {
            redis.reply().await;
        }
        for at in 0..10 {
            client.set("hot", "v").await.unwrap();
            client.get("hot").await.unwrap();
            group.set(format!("{at}"), "v").await.unwrap();
        }
    };
    let busy = [json!(["register", "hits"]), json!(["key", "hot"]), json!(["group", "cart"])];
    let found = until_listed(asked, ("busiest", &["kind", "key"]), &busy, load).await;
    assert_eq!(found["busiest"][0]["reads_per_second"], 0.0);
    assert_eq!(found["busiest"][0]["replicas"].as_array().unwrap().len(), 3);

    client.set(HOSTILE, vec![0; 90_000]).await.unwrap();
    client.set("shrinks", vec![0; 80_000]).await.unwrap();
    for _ in 0..3 {
        group.set("0", vec![0; 50_000]).await.unwrap();
    }
    redis.set("deleted", &"v".repeat(70_000)).await;
    redis.call("SETRANGE grown 59999 v").await;
    let sizes = ("largest", &["key", "bytes", "items"][..]);
    let mut large = vec![
        json!([null, 90_000, null]),
        json!(["shrinks", 80_000, null]),
        json!(["deleted", 70_000, null]),
        json!(["grown", 60_000, null]),
        json!(["cart", 50_019, 10]),
    ];
    until_listed(asked, sizes, &large, async || ()).await;
    client.set("shrinks", "v").await.unwrap();
    redis.call("DEL deleted").await;
    large.drain(1..3);
    until_listed(asked, sizes, &large, async || ()).await;
    assert_eq!(rows(&top(&format!("{asked} --scan --limit 2")).await, sizes.0, sizes.1), large);
    let text = coterie(&["top", "--addr", &cluster.address(0)]).await.exits(0).out;
    assert_says(&text, &[r"secret\u001b[2J\n\u202e\xff", "87.89 KiB"]);

    cluster.signal(2, Signal::STOP);
    let mut stub = KvClient::connect(format!("http://{}", cluster.address(1))).await.unwrap();
    let read = GetRequest { consistency: Consistency::All.into(), ..get("secret-stuck") };
    stub.get(read).await.unwrap_err();
    let found = top(&format!("{asked} --limit 30")).await;
    assert_eq!(rows(&found, "missing", &["name"]), [json!(["node-2"])]);
    let slow = rows(&found, "slow", &["key", "operation", "outcome", "coordinator", "waited_for"]);
    let stuck = json!(["secret-stuck", "get", "timeout", "node-1", ["node-2"]]);
    assert!(slow.contains(&stuck), "{found:#}");
    cluster.signal(2, Signal::CONT);

    for place in [cluster.place(0), cluster.place(1)] {
        let (_, metrics) = http_get(place.admin, "/metrics").await.unwrap();
        assert!(!(metrics + &place.log_text()).contains("secret"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_slow_request_is_listed_once_with_its_client() {
    let more = "partitions = 16\n[timeouts]\nrequest = \"1s\"\n[redis]\nscript_time = \"100ms\"\n";
    let mut cluster = start(3, more).await;
    let asked = &format!("--addr {} --limit 30", cluster.address(0));
    let mut redis = connect(&cluster, 0).await;
    redis.call("CLIENT SETNAME billing").await;
    redis.send(b"*4\r\n$6\r\nCLIENT\r\n$7\r\nSETINFO\r\n$8\r\nLIB-NAME\r\n$4\r\n\x1b[2J\r\n").await;
    redis.reply().await;
    let mut stub = KvClient::connect(format!("http://{}", cluster.address(0))).await.unwrap();

    let spin = "local n = 0 for i = 1, 1e12 do n = n + i end";
    redis.send(format!("PING\r\nEVAL '{spin}' 0\r\nECHO behind\r\n")).await;
    for _ in 0..3 {
        redis.reply().await;
    }

    // Requests wait for silent replicas only until their node has given those up.
    let mut others = Vec::new();
    for _ in 0..3 {
        others.push(connect(&cluster, 0).await);
    }
    cluster.signal(1, Signal::STOP);
    cluster.signal(2, Signal::STOP);
    for (other, line) in others.iter_mut().zip(["KEYS user:*", "SCAN 0 MATCH a*", "PUBLISH news x"])
    {
        other.send(format!("{line}\r\n")).await;
    }
    let keys = (0..200).map(|at| format!("batch/{at}").into()).collect();
    let mut scanner = stub.clone();
    let scan = async {
        let request = ScanRequest { prefix: "cart/".into(), ..ScanRequest::default() };
        scanner.scan(request).await.unwrap().into_inner().message().await.unwrap_err();
    };
    let (batch, ()) =
        tokio::join!(stub.batch_get(BatchGetRequest { keys, ..Default::default() }), scan);
    batch.unwrap();
    for other in &mut others {
        other.reply().await;
    }
    cluster.signal(1, Signal::CONT);
    cluster.signal(2, Signal::CONT);

    let found = top(asked).await;
    let slow = rows(&found, "slow", &["operation", "scope", "key", "batch_size", "client_name"]);
    for expected in [
        json!(["eval", "none", "", 1, "billing"]),
        json!(["keys", "pattern", "user:*", 1, null]),
        json!(["scan", "pattern", "a*", 1, null]),
        json!(["publish", "channel", "news", 1, null]),
        json!(["scan", "prefix", "cart/", 1, null]),
        json!(["get", "key", "batch/0", 200, null]),
    ] {
        assert_eq!(slow.iter().filter(|it| **it == expected).count(), 1, "{expected}: {found:#}");
    }
    assert_eq!(found["slow"].to_string().matches("batch/").count(), 1, "{found:#}");
    let is_local = |client: &Value| client[0].as_str().unwrap().starts_with("127.");
    assert!(rows(&found, "slow", &["client"]).iter().all(is_local), "{found:#}");
    let text = coterie(&["top", "--addr", &cluster.address(0), "--limit", "30"]).await.out;
    assert_says(&text, &["name billing, library ?[2J", "get (batch of 200)", "register pattern"]);
}

#[tokio::test]
async fn scans_and_commands_without_a_key_count_as_requests() {
    let cluster = start(1, "partitions = 16\n").await;
    let mut redis = Redis::connect(address(cluster.place(0))).await;
    let asked = &format!("--addr {}", cluster.address(0));
    let has_traffic = async || top(asked).await["requests_per_second"] != 0.0;
    assert!(!has_traffic().await);
    let is_counted = async || {
        redis.call("KEYS *").await;
        has_traffic().await
    };
    wait_until(LONG, "KEYS does not count", is_counted).await;
}

#[tokio::test]
async fn a_user_sees_only_the_keys_that_it_may_read() {
    let (_turn, dir, mut place) = single_node().await;
    let files = dir.path().join("security").display().to_string();
    for words in [
        "init --nodes node-0",
        "add-token app --role monitor --role read:app/",
        "add-token ops --role monitor",
    ] {
        let words = ["security"].into_iter().chain(words.split(' ')).chain(["--dir", &files]);
        coterie(&words.collect::<Vec<_>>()).await.exits(0);
    }
    place.more = format!("[security]\ndir = \"{files}\"\n[redis]\nscript_time = \"100ms\"\n");
    open_port(&mut place);
    let _process = place.spawn().unwrap();
    until_ready(&place, LONG).await;
    let token = std::fs::read_to_string(format!("{files}/clients/admin.token")).unwrap();
    let mut redis = Redis::connect_tls(address(&place), files.as_ref(), None).await;
    redis.call(&format!("AUTH {}", token.trim())).await;
    let value = "v".repeat(2_000);
    wait_until(LONG, "no registers", async || redis.set("secret/1", &value).await == "OK").await;
    let eval = ["EVAL", "while true do end", "1", "secret/1"];
    let eval = eval.map(|it| format!("${}\r\n{it}\r\n", it.len()));
    redis.send(format!("*4\r\n{}", eval.concat())).await;
    redis.reply().await;

    let mut load = async || {
        for key in ["secret/1", "secret/2", "app/1"].repeat(10) {
            redis.call(&format!("STRLEN {key}")).await;
        }
    };
    let by = |user: &str| {
        let (address, token) = (place.client, format!("{files}/clients/{user}.token"));
        let tls = format!("--ca-file {files}/ca.crt --server-name localhost");
        format!("--addr {address} {tls} --token-file {token}")
    };
    let (busy, hidden) = (("busiest", &["kind", "key"][..]), json!(["hidden", null]));
    let own = [hidden.clone(), json!(["register", "app/1"])];
    let app = until_listed(&by("app"), busy, &own, &mut load).await;
    let ops = until_listed(&by("ops"), busy, &[hidden], &mut load).await;
    assert!(ops["busiest"][0]["share"].as_f64().unwrap() > 0.99);
    for found in [app, ops] {
        assert_eq!(rows(&found, "largest", &["kind", "bytes"]), [json!(["hidden", 2_000])]);
        let slow = rows(&found, "slow", &["kind", "operation"]);
        assert!(slow.contains(&json!(["hidden", "eval"])), "{found:#}");
        assert!(!found.to_string().contains("secret"));
    }
    assert_eq!(top(&by("admin")).await["largest"][0]["key"], "secret/1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_key_that_larger_ones_have_hidden_is_not_left_out_silently() {
    let cluster = Cluster::start_with(1, "partitions = 16\n").await;
    let (client, asked) = (cluster.client_of(0), format!("--addr {}", cluster.address(0)));
    let set_all = async |bytes: usize| {
        let entries = (0..300).map(|at| SetEntry::set(format!("job/{at}"), vec![0; bytes]));
        assert!(client.set_many(entries).await.iter().all(Result::is_ok));
    };
    set_all(30_000).await;
    client.set("large", vec![0; 25_000]).await.unwrap();
    let is_complete = |top: Value| top["warnings"] == json!([]);
    wait_until(LONG, "the keys are not measured", async || is_complete(top(&asked).await)).await;
    set_all(1).await;
    assert_says(&top(&asked).await["warnings"].to_string(), &["may have missed", "--scan"]);
}
