//! TLS, tokens, certificates and roles on the Redis port.

use super::transactions::until_transactions;
use super::{CLOSED, LONG, Redis, address, open_port};
use crate::cluster::{single_node, until_ready};
use crate::common::wait_until;
use crate::process::coterie;

#[tokio::test]
async fn every_command_is_checked_against_the_current_roles() {
    let (_turn, dir, mut place) = single_node().await;
    let files = dir.path().join("security");
    let security = async |words: &str| {
        let words = words.split(' ').chain(["--dir", files.to_str().unwrap()]);
        coterie(&["security"].into_iter().chain(words).collect::<Vec<_>>()).await.exits(0);
    };
    security("init --nodes node-0").await;
    security("add-token app --role read:app/ --role write:app/").await;
    security("add-token logger --role write").await;
    security("add-client reports --role read").await;
    let token =
        |user: &str| std::fs::read_to_string(files.join(format!("clients/{user}.token"))).unwrap();
    let [admin, app, logger] = ["admin", "app", "logger"].map(|user| token(user).trim().to_owned());
    place.more = format!("[security]\ndir = \"{}\"\n", files.display());
    open_port(&mut place);
    let _process = place.spawn().unwrap();
    until_ready(&place, LONG).await;

    let plaintext = format!("AUTH {admin} => -NOAUTH this port requires TLS\nPING => -NOAUTH");
    Redis::connect(address(&place)).await.play(&plaintext).await;
    let mut reports = Redis::connect_tls(address(&place), &files, Some("reports")).await;
    wait_until(LONG, "no registers", async || reports.call("GET k").await == "nil").await;
    reports.play("SET k v => -NOPERM\nSCRIPT FLUSH => -NOPERM").await;

    let mut redis = Redis::connect_tls(address(&place), &files, None).await;
    assert!(redis.set("k", &"v".repeat(20_000)).await.starts_with("-NOAUTH"));
    redis
        .play(&format!(
            "GET k => -NOAUTH Authentication required.
             HELLO 3 => -NOAUTH
             AUTH wrong => -WRONGPASS
             AUTH admin {app} => -WRONGPASS
             AUTH logger {logger} => OK
             SET secret 1 EX 100 => OK
             SET gone 1 => OK
             SET secret 2 NX => -NOPERM
             INCR secret => -NOPERM
             KEYS * => -NOPERM
             DEL gone => 0
             AUTH {app} => OK
             SET app/1 v => OK
             MGET app/1 secret => -NOPERM user app may not read this key
             DEL app/1 secret => -NOPERM
             RENAME app/1 secret => -NOPERM
             WATCH secret => -NOPERM
             EVAL 'return 1' 1 secret => -NOPERM
             EVAL \"return redis.call('get', 'secret')\" 1 app/1 => -REFUSED a script can access only
             KEYS * => [app/1]
             DBSIZE => 1
             FLUSHDB => -NOPERM
             MULTI => OK
             DEL app/1 => QUEUED"
        ))
        .await;
    let mut other = Redis::connect_tls(address(&place), &files, None).await;
    assert!(other.call(&format!("HELLO 3 AUTH default {app}")).await.contains("proto 3"));
    assert!(other.call("SCAN 0 MATCH s* COUNT 1000").await.ends_with(" []]"));

    security("revoke app").await;
    wait_until(LONG, "the token still works", async || {
        other.call("PING").await.starts_with("-NOAUTH")
    })
    .await;
    redis.play("EXEC => -EXECABORT Transaction discarded because of: NOAUTH").await;
    reports.play("MGET app/1 secret gone => [v 1 nil]").await;
}

#[tokio::test]
async fn prefix_roles_apply_to_channels_and_a_revoked_subscriber_is_disconnected() {
    let (_turn, dir, mut place) = single_node().await;
    let files = dir.path().join("security");
    let security = async |words: &str| {
        let words = words.split(' ').chain(["--dir", files.to_str().unwrap()]);
        coterie(&["security"].into_iter().chain(words).collect::<Vec<_>>()).await.exits(0);
    };
    security("init --nodes node-0").await;
    security("add-client app --role read:app/ --role write:app/").await;
    security("add-client logger --role write").await;
    place.more = format!("[security]\ndir = \"{}\"\n", files.display());
    open_port(&mut place);
    let _process = place.spawn().unwrap();
    until_ready(&place, LONG).await;

    let connect = async |user: &str| Redis::connect_tls(address(&place), &files, Some(user)).await;
    let (mut app, mut logger) = (connect("app").await, connect("logger").await);
    wait_until(LONG, "no messages", async || app.call("PUBLISH app/1 a").await == "0").await;
    app.play(
        "PUBLISH secret a => -NOPERM
         EVAL \"return redis.call('publish', 'secret', 'a')\" 0 => -REFUSED
         PUBSUB NUMSUB secret => -NOPERM
         SUBSCRIBE app/1 secret => -NOPERM
         PSUBSCRIBE a* => -NOPERM
         PSUBSCRIBE * => [psubscribe * 1]
         SUBSCRIBE app/1 => [subscribe app/1 2]",
    )
    .await;
    logger.play("SUBSCRIBE app/1 => -NOPERM\nPUBLISH secret b => 1\nPUBLISH app/1 c => 2").await;
    assert_eq!(app.reply().await, "[message app/1 c]");
    assert_eq!(app.reply().await, "[pmessage * app/1 c]");

    security("revoke app").await;
    wait_until(LONG, "not revoked", async || app.call("PING").await.starts_with('-')).await;
    logger.call("PUBLISH app/1 d").await;
    assert_eq!(app.reply().await, CLOSED);
}

#[tokio::test]
async fn a_transaction_needs_the_roles_on_every_key() {
    let (_turn, dir, mut place) = single_node().await;
    let files = dir.path().join("security");
    let security = async |words: &str| {
        let words = words.split(' ').chain(["--dir", files.to_str().unwrap()]);
        coterie(&["security"].into_iter().chain(words).collect::<Vec<_>>()).await.exits(0);
    };
    security("init --nodes node-0").await;
    security("add-client app --role read:app/ --role write:app/").await;
    security("add-client reports --role read").await;
    security("add-client logger --role write").await;
    place.more = format!("[security]\ndir = \"{}\"\n", files.display());
    open_port(&mut place);
    let _process = place.spawn().unwrap();
    until_ready(&place, LONG).await;

    let connect = async |user: &str| Redis::connect_tls(address(&place), &files, Some(user)).await;
    let mut reports = connect("reports").await;
    until_transactions(&mut reports).await;
    let steps = "MSET {t}a 1 {t}b 1 => OK
         MSETNX {t}a 1 {t}b 1 => -NOPERM
         DEL {t}a {t}b => 0";
    connect("logger").await.play(steps).await;
    let steps = "MSET app/{t}1 v app/{t}2 v => OK
         MSET app/{t}1 w {t}secret w => -NOPERM
         MSETNX app/{t}3 w {t}secret w => -NOPERM
         RENAME app/{t}1 {t}secret => -NOPERM
         RENAMENX {t}secret app/{t}3 => -NOPERM
         LMOVE app/{t}3 {t}secret LEFT LEFT => -NOPERM
         RPOPLPUSH {t}secret app/{t}3 => -NOPERM
         SMOVE app/{t}3 {t}secret m => -NOPERM
         SMOVE app/{t}3 app/{t}4 secret => 0
         WATCH app/{t}1 {t}secret => -NOPERM
         EVAL 'return 1' 2 app/{t}1 {t}secret => -NOPERM
         EVAL \"return redis.call('get', '{t}secret')\" 2 app/{t}1 app/{t}2 => -REFUSED a script
         UNWATCH => OK
         MULTI => OK
         SET app/{t}1 w => QUEUED
         GET {t}secret => -NOPERM
         EXEC => -EXECABORT
         MGET app/{t}1 app/{t}2 => [v v]
         DEL app/{t}1 app/{t}2 => 2";
    connect("app").await.play(steps).await;
    reports.play("EXISTS {t}a {t}b {t}secret => 0").await;
}
