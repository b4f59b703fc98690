//! Walks over all keys.

use std::collections::BTreeSet;
use std::time::Duration;

use coterie::client::{Client, Options, ReadOptions, ScanOptions, WriteOptions};
use coterie::proto::{KeyOrder, ScanRequest};
use coterie_base::Key;
use coterie_protocol::model::{Failure, Reason};
use tonic::Code;

use crate::common::{PATIENCE, scan_keys, wait_until};
use crate::fake::{Fake, PARTITIONS};

fn filled() -> Fake {
    let node = Fake::default();
    for i in 0..200 {
        node.put(&format!("{}-{i:03}", if i % 4 == 0 { "a" } else { "b" }), &format!("value {i}"));
    }
    node
}

fn in_order(keys: &[String]) -> bool {
    let place = |key: &String| (Key::new(key.clone()).unwrap().partition(PARTITIONS), key.clone());
    keys.is_sorted_by_key(place)
}

#[tokio::test]
async fn a_walk_shows_every_live_key_once_by_partition_then_key() {
    let node = filled();
    let (_server, client) = node.serve_client().await;
    client.delete("a-000").await.unwrap();
    client.set_with("b-001", "gone", &expired()).await.unwrap();
    node.put_sibling("b-002", "the later value");
    tokio::time::sleep(Duration::from_millis(5)).await;

    let all = scan_keys(&client, ScanOptions::default()).await;
    assert!(in_order(&all));
    assert_eq!(all.len(), 198);
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 198);
    let prefix = ScanOptions { prefix: "a-".into(), unsorted: true, ..ScanOptions::default() };
    let some = scan_keys(&client, prefix).await;
    assert!(in_order(&some) && some.len() == 49 && some.iter().all(|key| key.starts_with("a-")));

    let prefix = ScanOptions { prefix: "b-002".into(), latest: true, ..ScanOptions::default() };
    let page = client.scan(prefix).next().await.unwrap().unwrap();
    assert_eq!(page.entries[0].value, "the later value");
    assert_eq!(page.entries[0].siblings, 1);
    assert_eq!((page.partitions_done, page.partitions_total), (16, 16));
    assert!(page.page_token.is_empty());
}

fn expired() -> coterie::client::WriteOptions {
    let ttl = Some(Duration::from_millis(1));
    coterie::client::WriteOptions { ttl, ..coterie::client::WriteOptions::default() }
}

#[tokio::test]
async fn a_walk_that_fails_goes_on_at_another_node_where_it_was() {
    let node = filled();
    node.fail_scans(9, Failure::before(Reason::QuorumNotReached));
    let server = node.serve().await;
    let options = Options { attempts: 1, ..Options::default() };
    let client = Client::connect([&server.address], options).unwrap();
    let (mut scan, mut before) = (client.scan(ScanOptions::default()), vec![]);
    let error = loop {
        match scan.next().await {
            Ok(page) => before.extend(page.expect("the walk is not over").entries),
            Err(error) => break error,
        }
    };
    assert_eq!(error.code(), Code::Unavailable);
    assert!(!scan.page_token().is_empty());

    // The token holds on another server of the cluster, as after a restart.
    node.state().scans_fail_from = None;
    let other = node.serve().await;
    let client = Client::connect([&other.address], Options::default()).unwrap();
    let page_token = scan.page_token().clone();
    let rest = scan_keys(&client, ScanOptions { page_token, ..ScanOptions::default() }).await;
    let mut all: Vec<String> =
        before.iter().map(|entry| String::from_utf8_lossy(&entry.key).into()).collect();
    assert!(!all.is_empty() && !rest.is_empty());
    all.extend(rest);
    assert!(in_order(&all));
    assert_eq!(all.len(), 200);

    // And the walk itself goes on.
    let mut rest = 0;
    while let Some(page) = scan.next().await.unwrap() {
        rest += page.entries.len();
    }
    assert_eq!(before.len() + rest, 200);
}

#[tokio::test]
async fn a_walk_on_a_node_that_stops_says_so_and_not_that_there_is_no_cluster() {
    let node = filled();
    node.fail_scans(0, Failure::before(Reason::NotBootstrapped));
    node.state().not_ready = Some("it is stopping".to_owned());
    let (_server, mut kv) = node.serve_kv().await;
    let mut pages = kv.scan(ScanRequest::default()).await.unwrap().into_inner();
    let status = pages.message().await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    let told = "this node is not ready: it is stopping";
    assert!(status.message().starts_with(told), "{}", status.message());
}

#[tokio::test]
async fn a_token_that_is_damaged_or_foreign_is_refused() {
    let node = filled();
    node.fail_scans(9, Failure::before(Reason::Overloaded));
    let (_server, mut kv) = node.serve_kv().await;
    let mut pages = kv.scan(ScanRequest::default()).await.unwrap().into_inner();
    let token = pages.message().await.unwrap().unwrap().page_token;
    for at in 0..token.len() {
        let mut damaged = token.to_vec();
        damaged[at] ^= 4;
        let request = ScanRequest { page_token: damaged.into(), ..ScanRequest::default() };
        let status = kv.scan(request).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
        assert!(status.message().starts_with("page_token: the token is "), "{}", status.message());
    }
}

#[tokio::test]
async fn a_client_that_goes_away_ends_its_walk() {
    let node = Fake::default();
    for i in 0..4000 {
        node.put(&format!("key {i}"), &"x".repeat(1000));
    }
    let (_server, mut kv) = node.serve_kv().await;
    let mut pages = kv.scan(ScanRequest::default()).await.unwrap().into_inner();
    pages.message().await.unwrap().unwrap();
    drop((pages, kv));
    let scans = || node.state().scans;
    wait_until(PATIENCE, "the walk goes on", async || {
        let before = scans();
        tokio::time::sleep(Duration::from_millis(50)).await;
        scans() == before
    })
    .await;
    assert!(scans() < 2000, "the walk was carried to its end for nobody");
}

#[tokio::test]
async fn a_walk_shows_siblings_contexts_and_expiry_like_a_get_if_asked_to() {
    let node = Fake::default();
    let (_server, client) = node.serve_client().await;
    node.put_sibling("k", "one");
    node.put_sibling("k", "two");
    let ttl = Some(Duration::from_secs(60));
    client.set_with("t", "lives", &WriteOptions { ttl, ..WriteOptions::default() }).await.unwrap();
    let entry = async |options: ScanOptions| {
        let page = client.scan(options).next().await.unwrap().unwrap();
        assert_eq!(page.entries.len(), 1);
        page.entries.into_iter().next().unwrap()
    };
    let under = |prefix: &'static str| ScanOptions { prefix: prefix.into(), ..Default::default() };

    let plain = entry(ScanOptions { latest: true, ..under("k") }).await;
    assert_eq!((&plain.value[..], plain.siblings, plain.all.len()), (&b"two"[..], 1, 0));
    assert_eq!((plain.context.len(), plain.expires_ms), (0, 0));
    let lives = entry(under("t")).await;
    let read = client.get_with("t", &ReadOptions::default()).await.unwrap();
    assert_eq!(Some(lives.expires_ms), read.expires_ms);

    // A context that hides siblings is refused; with all of them, it is the context of a read.
    let write = async |context| {
        let with = WriteOptions { context, ..WriteOptions::default() };
        client.set_with("k", "three", &with).await
    };
    let some = entry(ScanOptions { contexts: true, ..under("k") }).await;
    assert_eq!(write(some.context).await.unwrap_err().reason(), "CONTEXT_PARTIAL");
    let all = ScanOptions { contexts: true, all_siblings: true, ..under("k") };
    let all = entry(all).await;
    let values: Vec<_> = all.all.iter().map(|sibling| &sibling.value[..]).collect();
    assert_eq!(values, [b"two", b"one"]);
    write(all.context).await.unwrap();

    let key = entry(ScanOptions { keys_only: true, all_siblings: true, ..under("k") }).await;
    assert_eq!((&key.key[..], key.value.len(), key.siblings), (&b"k"[..], 0, 0));
    assert!(key.all.iter().all(|sibling| sibling.value.is_empty()));
}

#[tokio::test]
async fn a_token_goes_on_only_with_its_own_prefix() {
    let node = filled();
    node.fail_scans(9, Failure::before(Reason::Overloaded));
    let (_server, mut kv) = node.serve_kv().await;
    let request = |prefix: &'static str| ScanRequest {
        prefix: prefix.into(),
        unsorted: true,
        ..Default::default()
    };
    let mut pages = kv.scan(request("a-")).await.unwrap().into_inner();
    let page_token = pages.message().await.unwrap().unwrap().page_token;
    node.state().scans_fail_from = None;
    for prefix in ["", "a", "a-0", "b-"] {
        let again = ScanRequest { page_token: page_token.clone(), ..request(prefix) };
        let status = kv.scan(again).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
        assert!(status.message().contains("a scan with another prefix"), "{}", status.message());
    }
    kv.scan(ScanRequest { page_token, ..request("a-") }).await.unwrap();
}

#[tokio::test]
async fn a_page_token_never_names_a_key_outside_the_prefix() {
    let node = Fake::default();
    let large = "x".repeat(300 << 10);
    for i in 0..24 {
        node.put(&format!("b{}", "-".repeat(i)), &large);
        node.put(&format!("a-secret-{i}"), "");
        node.put(&format!("c-secret-{i}"), "");
    }
    let (_server, mut kv) = node.serve_kv().await;
    let (mut request, mut keys) = (ScanRequest { prefix: "b".into(), ..ScanRequest::default() }, 0);
    loop {
        let mut pages = kv.scan(request.clone()).await.unwrap().into_inner();
        let page = pages.message().await.unwrap().unwrap();
        assert!(!String::from_utf8_lossy(&page.page_token).contains("secret"));
        keys += page.entries.len();
        if page.page_token.is_empty() {
            break;
        }
        request.page_token = page.page_token;
    }
    assert_eq!(keys, 24);
}

#[tokio::test]
async fn a_scan_is_sorted_and_paged_while_no_partition_has_an_index() {
    let node = filled();
    let (_server, client) = node.serve_client().await;
    let mut expected: Vec<String> =
        (10..190).filter(|i| i % 4 != 0).map(|i| format!("b-{i:03}")).collect();
    for key in expected.drain(20..120) {
        client.delete(key).await.unwrap();
    }
    for (reverse, limit) in [(false, 0), (false, 7), (true, 0), (true, 30)] {
        let (gte, lt) = (Some("b-010".into()), Some("b-190".into()));
        let key_order = Some(KeyOrder { gte, lt, reverse, ..KeyOrder::default() });
        let (mut options, mut found) = (ScanOptions { key_order, limit, ..<_>::default() }, vec![]);
        loop {
            let mut scan = client.scan(options.clone());
            while let Some(page) = scan.next().await.unwrap() {
                found.extend(page.entries.into_iter().map(|entry| entry.key));
            }
            options.page_token = scan.page_token().clone();
            if options.page_token.is_empty() {
                break;
            }
        }
        if reverse {
            found.reverse();
        }
        assert_eq!(found, expected, "{options:?}");
    }
}

#[tokio::test]
async fn a_scan_in_key_order_refuses_what_contradicts_it() {
    let node = filled();
    let (_server, mut kv) = node.serve_kv().await;
    let first = ScanRequest { prefix: "b-".into(), limit: 1, ..ScanRequest::default() };
    let mut pages = kv.scan(first.clone()).await.unwrap().into_inner();
    let page_token = pages.message().await.unwrap().unwrap().page_token;
    assert_eq!(pages.message().await.unwrap(), None);
    let next = ScanRequest { page_token, ..first };
    let ordered = |order| ScanRequest { key_order: Some(order), ..next.clone() };
    for (request, why) in [
        (ordered(KeyOrder { reverse: true, ..<_>::default() }), "another prefix, range or order"),
        (ordered(KeyOrder { lt: Some("b-1".into()), ..<_>::default() }), "another prefix, range"),
        (ordered(KeyOrder { lt: Some(vec![7; 5000].into()), ..<_>::default() }), "4096 bytes"),
        (ScanRequest { unsorted: true, ..next.clone() }, "excludes key_order and limit"),
    ] {
        let status = kv.scan(request).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
        assert!(status.message().contains(why), "{}", status.message());
    }
}
