//! With default flags, import and export copy data exactly, or fail.

use std::time::Duration;

use coterie::client::{BatchOptions, Client, SetEntry};

use crate::cluster::Cluster;
use crate::common::assert_says;
use crate::process::{Said, coterie};

async fn run(cluster: &Cluster, words: &[&str]) -> Said {
    coterie(&[words, &["--addr", &cluster.address(0)]].concat()).await
}

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.dir().join(name).to_str().unwrap().to_owned()
}

/// Each value of a key, the latest first, and whether it expires.
async fn values(client: &Client, key: &'static str) -> Vec<(Vec<u8>, bool)> {
    let options = BatchOptions { all_siblings: true, ..BatchOptions::default() };
    let reading = client.get_many_with([key], &options).await.remove(0).unwrap();
    reading.all.into_iter().map(|it| (it.value.into(), it.expires_ms != 0)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_with_a_late_doubt_writes_nothing_in_any_output_format() {
    let mut cluster = Cluster::start(1).await;
    let rows: Vec<String> = (0..20_000).map(|number| format!("k{number},v,\n")).collect();
    let table = |last: &str| format!("key,value,note\n{}{last}\n", rows.concat());
    for (text, cause) in [
        (table("k0,other,"), "--allow-repeated-keys"),
        (table("last,v,remark"), "--allow-loss columns"),
        (table("last ,v,"), "--trim"),
        (table("last,\"open\nc,\"x"), "a quoted field"),
        ("key,value\na,1\n<html>\n<body>\n".to_owned(), "expected 2 fields"),
        (String::new(), "no records"),
    ] {
        let file = path(&cluster, "rows.csv");
        std::fs::write(&file, text).unwrap();
        let said = run(&cluster, &["import", &file]).await.exits(1);
        assert_says(&said.err, &[cause, "nothing was imported"]);
        assert_says(&run(&cluster, &["import", &file, "-o", "json"]).await.exits(1).out, &[cause]);
        run(&cluster, &["scan"]).await.exits(3);
    }
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ndjson_carries_siblings_and_the_tables_refuse_to_drop_them() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client_of(0);
    let context = client.set("cart", "bread").await.unwrap().context;
    for (value, ttl) in
        [(&b"milk"[..], Some(Duration::from_secs(3600))), (b"\xff", None), (b"tea", None)]
    {
        let entry = SetEntry { context: context.clone(), ttl, ..SetEntry::set("cart", value) };
        client.set_many([entry]).await.remove(0).unwrap();
    }
    let cart = values(&client, "cart").await;
    assert_eq!(cart.len(), 3);

    let (table, file) = (path(&cluster, "all.csv"), path(&cluster, "all.ndjson"));
    assert_says(&run(&cluster, &["export", &table]).await.exits(1).err, &["--allow-loss"]);
    assert!(!std::fs::exists(&table).unwrap());
    run(&cluster, &["export", &table, "--allow-loss", "siblings,expiry"]).await.exits(0);
    run(&cluster, &["export", &file]).await.exits(0);

    let import = async |flags: &[&str]| {
        run(&cluster, &[&["import", &file, "--prefix=copy/"], flags].concat()).await
    };
    for _ in 0..2 {
        assert_eq!(import(&[]).await.exits(0).err, "");
        assert_eq!(values(&client, "copy/cart").await, cart);
    }
    import(&["--verify"]).await.exits(0);

    // An application resolves the conflict in favour of the latest value.
    client.set("copy/cart", cart[0].0.clone()).await.unwrap();
    assert_says(&import(&["--verify"]).await.exits(1).out, &["other concurrent values"]);
    import(&[]).await.exits(1);
    assert_eq!(values(&client, "copy/cart").await.len(), 1);
    import(&["--overwrite"]).await.exits(0);
    assert_eq!(values(&client, "copy/cart").await, cart);
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_items_of_a_register_group_are_created_together_and_existing_ones_are_kept() {
    let mut cluster = Cluster::start(1).await;
    let line = |number: usize| {
        let group = ["new", "used", "expiring"][number % 3];
        format!("{{\"register_group\":\"{group}\",\"sort\":\"{number}\",\"value\":\"v\"}}\n")
    };
    let file = path(&cluster, "items.ndjson");
    std::fs::write(&file, (0..300).map(line).collect::<String>()).unwrap();
    run(&cluster, &["register", "set", "used", "--sort", "1", "live"]).await.exits(0);
    run(&cluster, &["register", "set", "expiring", "--sort", "2", "v", "--ttl", "1h"])
        .await
        .exits(0);

    let said = run(&cluster, &["import", &file, "-o", "json"]).await.exits(1);
    assert_eq!(serde_json::from_str::<serde_json::Value>(&said.out).unwrap()["kept"], 2);
    for group in ["new", "used", "expiring"] {
        let items = run(&cluster, &["register", "query", group]).await.exits(0).out;
        assert_eq!((items.lines().count(), items.contains("live")), (100, group == "used"));
    }
    let calls = r#"coterie_register_requests_total{method="LoadMany",result="ok"}"#;
    assert!(cluster.metric(0, calls).await.unwrap() > 0.0);
    cluster.assert_running();
}
