//! A sloppy quorum is asked for by name, and a refusal says when it would have helped.

use coterie::client::{BatchOptions, Client, Options, SetEntry, UpdateOptions, WriteOptions};
use coterie::proto::{BatchGetRequest, GetRequest, SetRequest};
use coterie_protocol::model::Failure;
use tonic::Code;

use crate::common::{assert_says, get, set};
use crate::fake::{Fake, not_reached};

/// Whether each op since the last call was strict, and whether it was sloppy.
fn modes(node: &Fake) -> Vec<(bool, bool)> {
    node.state().asked.drain(..).map(|(op, ..)| (op.strict, op.sloppy)).collect()
}

#[tokio::test]
async fn a_request_cannot_be_both_strict_and_sloppy() {
    let node = Fake::default();
    let (_server, mut kv) = node.serve_kv().await;
    let (strict, sloppy, keys) = (true, true, vec!["k".into()]);
    for status in [
        kv.get(GetRequest { strict, sloppy, ..get("k") }).await.unwrap_err(),
        kv.set(SetRequest { strict, sloppy, ..set("k", "v") }).await.unwrap_err(),
        kv.batch_get(BatchGetRequest { keys, strict, sloppy, ..Default::default() })
            .await
            .unwrap_err(),
    ] {
        assert_eq!(status.code(), Code::InvalidArgument);
        assert_says(status.message(), &["sloppy", "strict"]);
    }
    assert_eq!(modes(&node), []);
}

#[tokio::test]
async fn a_call_overrides_the_clients_mode_and_allow_stale_weakens_no_strict_client() {
    let node = Fake::default();
    let server = node.serve().await;
    let (default, strict, sloppy) = ((false, false), (true, false), (false, true));
    for (mode, stale) in [(default, sloppy), (strict, strict), (sloppy, sloppy)] {
        let options = Options { strict: mode.0, sloppy: mode.1, ..Options::default() };
        let client = Client::connect([&server.address], options).unwrap();
        client.get("k").await.unwrap();
        client.delete("k").await.unwrap();
        client.get_many(["k"]).await.remove(0).unwrap();
        client.set_many([SetEntry::set("k", "v")]).await.remove(0).unwrap();
        let group = client.group("g");
        group.get("k").await.unwrap();
        group.set("k", "v").await.unwrap();
        group.get_many(["k"], &BatchOptions::default()).await.remove(0).unwrap();
        assert_eq!(modes(&node), [mode; 7]);

        for (strict, sloppy) in [(Some(true), None), (None, Some(true))] {
            let options = WriteOptions { strict, sloppy, ..WriteOptions::default() };
            client.set_with("k", "v", &options).await.unwrap();
        }
        assert_eq!(modes(&node), [strict, sloppy]);
        client.update("k", &UpdateOptions::allowing_stale(), |_| None).await.unwrap();
        assert_eq!(modes(&node), [stale; 2]);
    }
}

#[tokio::test]
async fn a_refusal_says_whether_sloppy_would_have_worked_and_at_what_cost() {
    for sloppy_would_work in [false, true] {
        let server =
            Fake::failing(Failure { sloppy_would_work, ..not_reached(false) }).serve().await;
        let once = Options { attempts: 1, ..Options::default() };
        let client = Client::connect([&server.address], once).unwrap();
        for error in [
            client.get("k").await.unwrap_err(),
            client.set("k", "v").await.unwrap_err(),
            client.set_many([SetEntry::delete("k")]).await.remove(0).unwrap_err(),
        ] {
            assert_eq!(error.sloppy_would_help(), sloppy_would_work);
            let says = |text| error.message().contains(text);
            assert_eq!(says("`sloppy` would have worked") && says("can miss"), sloppy_would_work);
        }
    }
}
