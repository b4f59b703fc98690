//! A read of a key in conflict says so, to a stock client and to ours, whatever the size of its values.

use bytes::Bytes;
use coterie::client::{
    Client, ErrorKind, Options, ReadOptions, ScanOptions, UpdateOptions, WriteOptions,
};
use coterie::proto::batch_get_result::Result as Got;
use coterie::proto::kv_client::KvClient;
use coterie::proto::{
    BatchGetRequest, Conflict, DeleteRequest, GetRequest, ScanEntry, ScanRequest, SetRequest,
};
use futures_util::future::join_all;
use tonic::Code;
use tonic::transport::Channel;
use tonic_types::StatusExt as _;

use crate::common::{assert_says, get, set};
use crate::fake::Fake;

/// A stock client's limit on metadata, and what HTTP/2 adds to the size of each entry.
const TRAILER_BYTES_MAX: usize = 8 << 10;
const TRAILER_OVERHEAD: usize = 32;

/// Gives the key two siblings of this size, `aa…` and then `bb…`.
fn put_conflict(node: &Fake, key: &str, bytes: usize) {
    for letter in ["a", "b"] {
        node.put_sibling(key, &letter.repeat(bytes));
    }
}

fn values(conflict: &Conflict) -> Vec<Bytes> {
    conflict.siblings.iter().map(|it| it.value.clone()).collect()
}

async fn entries(kv: &mut KvClient<Channel>, request: ScanRequest) -> Vec<ScanEntry> {
    let (mut pages, mut entries) = (kv.scan(request).await.unwrap().into_inner(), vec![]);
    while let Some(page) = pages.message().await.unwrap() {
        entries.extend(page.entries);
    }
    entries.sort_by(|a, b| a.key.cmp(&b.key));
    entries
}

#[tokio::test]
async fn a_get_fails_with_the_siblings_and_a_context_that_replaces_them() {
    let node = Fake::default();
    let (_server, mut kv) = node.serve_kv().await;
    put_conflict(&node, "k", 1);
    let status = kv.get(get("k")).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert_eq!(status.get_details_error_info().unwrap().reason, "CONFLICT");
    assert!(status.get_details_retry_info().is_none());
    assert_says(status.message(), &["all_siblings", "latest"]);
    let conflict = Conflict::from_status(&status).unwrap();
    assert_eq!(values(&conflict), ["b", "a"]);
    assert!(!conflict.deleted && !conflict.omitted);

    let latest = kv.get(GetRequest { latest: true, ..get("k") }).await.unwrap().into_inner();
    assert_eq!((&latest.value[..], latest.in_conflict), (&b"b"[..], true));
    kv.set(SetRequest { context: conflict.context, ..set("k", "ab") }).await.unwrap();
    assert_eq!(kv.get(get("k")).await.unwrap().into_inner().value, "ab");
}

#[tokio::test]
async fn a_concurrent_delete_is_a_conflict_that_all_siblings_shows() {
    let (_server, mut kv) = Fake::default().serve_kv().await;
    let context = kv.set(set("k", "old")).await.unwrap().into_inner().context;
    kv.set(SetRequest { context: context.clone(), ..set("k", "new") }).await.unwrap();
    kv.delete(DeleteRequest { key: "k".into(), context, ..Default::default() }).await.unwrap();
    let conflict = Conflict::from_status(&kv.get(get("k")).await.unwrap_err()).unwrap();
    assert_eq!((values(&conflict), conflict.deleted), (vec!["new".into()], true));
    let all = kv.get(GetRequest { all_siblings: true, ..get("k") }).await.unwrap().into_inner();
    assert_eq!((all.all.len(), all.concurrent_delete), (1, true));

    // A program that overlooks the conflict cannot save the entry's empty value with its context.
    let scan = ScanRequest { contexts: true, ..Default::default() };
    let ScanEntry { value, context, .. } = entries(&mut kv, scan).await.remove(0);
    let refused = kv.set(SetRequest { context, ..set("k", value) }).await.unwrap_err();
    assert_eq!(refused.get_details_error_info().unwrap().reason, "CONTEXT_PARTIAL");
}

#[tokio::test]
async fn the_status_fits_a_stock_clients_trailers_and_omitted_siblings_cannot_be_overwritten() {
    let node = Fake::default();
    let (_server, mut kv) = node.serve_kv().await;
    for (bytes, omitted) in [(960, false), (1_050, true), (1 << 20, true)] {
        let key = bytes.to_string();
        put_conflict(&node, &key, bytes);
        let status = kv.get(get(key.clone())).await.unwrap_err();
        let mut headers = axum::http::HeaderMap::new();
        status.add_header(&mut headers).unwrap();
        let sizes = headers.iter().map(|(name, it)| name.as_str().len() + it.len());
        assert!(sizes.map(|it| it + TRAILER_OVERHEAD).sum::<usize>() < TRAILER_BYTES_MAX);
        let conflict = Conflict::from_status(&status).unwrap();
        assert_eq!((conflict.omitted, conflict.siblings.is_empty()), (omitted, omitted), "{bytes}");
        let write = kv.set(SetRequest { context: conflict.context, ..set(key, "merged") }).await;
        assert_eq!(write.is_err(), omitted, "{bytes}");
    }
}

#[tokio::test]
async fn a_batch_of_large_conflicts_stays_within_a_stock_clients_receive_limit() {
    let node = Fake::default();
    let (_server, mut kv) = node.serve_kv().await;
    node.put("plain", "v");
    put_conflict(&node, "large", 500 << 10);
    let keys = ["large", "plain"].into_iter().chain(["large"; 8]).map(Bytes::from).collect();
    let batch = kv.batch_get(BatchGetRequest { keys, ..Default::default() }).await.unwrap();
    let describe = |result| match result {
        Got::Ok(read) => String::from_utf8(read.value.into()).unwrap(),
        Got::Error(error) => {
            format!("{} {}", error.reason, error.conflict.map_or(0, |it| it.siblings.len()))
        }
    };
    let results = batch.into_inner().results.into_iter();
    let results: Vec<String> = results.map(|it| describe(it.result.unwrap())).collect();
    assert_eq!(results[..5], ["CONFLICT 2", "v", "CONFLICT 2", "CONFLICT 2", "ANSWER_FULL 0"]);
}

#[tokio::test]
async fn a_scan_reports_conflicts_entry_by_entry() {
    let node = Fake::default();
    let (_server, mut kv) = node.serve_kv().await;
    put_conflict(&node, "1 small", 1);
    put_conflict(&node, "2 large", 3 << 20);
    node.put_sibling("3 equal", "same");
    node.put_sibling("3 equal", "same");
    let describe = |it: ScanEntry| (it.value.len(), it.conflict.map(|it| it.siblings.len()));
    for (keys_only, latest, expected) in [
        (false, false, [(0, Some(2)), (0, Some(0)), (4, None)]),
        (true, false, [(0, Some(0)), (0, Some(0)), (0, None)]),
        (false, true, [(1, None), (3 << 20, None), (4, None)]),
    ] {
        let found = entries(&mut kv, ScanRequest { keys_only, latest, ..Default::default() }).await;
        assert_eq!(found.into_iter().map(describe).collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn the_client_does_not_retry_a_conflict_and_an_update_ends_it() {
    let node = Fake::default();
    let (_server, client) = node.serve_client().await;
    put_conflict(&node, "k", 1);
    let error = client.get("k").await.unwrap_err();
    assert_eq!((error.kind(), node.state().asked.len()), (ErrorKind::Conflict, 1));
    assert_eq!(values(error.conflict().unwrap()), ["b", "a"]);
    let latest = ReadOptions { latest: true, ..ReadOptions::default() };
    assert_eq!(client.get_with("k", &latest).await.unwrap().value.unwrap(), "b");
    let page = client.scan(ScanOptions::default()).next().await.unwrap().unwrap();
    assert_eq!(page.entries[0].conflict.as_ref(), error.conflict());

    client.update("k", &UpdateOptions::default(), |all| Some(all.concat().into())).await.unwrap();
    assert_eq!(client.get("k").await.unwrap().unwrap().value, "ba");
}

#[tokio::test]
async fn the_client_has_the_siblings_of_every_size_in_single_and_batched_reads() {
    let node = Fake::default();
    let server = node.serve().await;
    let options = Options { timeout: crate::common::PATIENCE, ..Options::default() };
    let client = Client::builder().options(options).auto_batch(true);
    let client = client.connect([&server.address]).unwrap();
    let sizes = [5_000, 1, 1 << 20, 2];
    for bytes in sizes {
        put_conflict(&node, &bytes.to_string(), bytes);
    }
    let keys = sizes.map(|bytes| bytes.to_string());
    let single = join_all(keys.clone().map(|key| client.get(key))).await;
    let reads = single.into_iter().chain(client.get_many(keys.clone()).await);
    let conflicts: Vec<_> = reads.map(|it| it.unwrap_err().conflict().unwrap().clone()).collect();
    for (conflict, bytes) in conflicts.iter().zip(sizes.into_iter().cycle()) {
        assert!(values(conflict) == ["b".repeat(bytes), "a".repeat(bytes)], "{bytes}");
    }
    for (conflict, key) in conflicts.into_iter().zip(keys) {
        let merged = WriteOptions { context: conflict.context, ..WriteOptions::default() };
        client.set_with(key.clone(), "merged", &merged).await.unwrap();
        assert_eq!(client.get(key).await.unwrap().unwrap().value, "merged");
    }
}
