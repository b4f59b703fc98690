//! Long and abandoned pipelines, and RENAME under contention.

use super::{LONG, connect, start};
use crate::common::wait_until;

#[tokio::test]
async fn of_two_renames_of_one_key_one_succeeds_and_the_other_changes_nothing() {
    let cluster = start(1, "[redis]\nallow_non_atomic = true\n").await;
    let (mut first, mut second) = (connect(&cluster, 0).await, connect(&cluster, 0).await);
    for _ in 0..20 {
        first.play("SET job new => OK\nSET a old EX 1000 => OK").await;
        first.call("DEL b").await;
        let replies = tokio::join!(first.call("RENAME job a"), second.call("RENAME job b"));
        let expected = match (replies.0.as_str(), replies.1.as_str()) {
            ("OK", "-ERR no such key") => "MGET job a b => [nil new nil]\nPERSIST a => 0",
            ("-ERR no such key", "OK") => "MGET job a b => [nil old new]\nPERSIST a => 1",
            other => panic!("{other:?}"),
        };
        first.play(expected).await;
    }
}

#[tokio::test]
async fn a_client_may_keep_sending_while_its_unread_replies_are_at_their_limit() {
    let cluster = start(1, "").await;
    let (mut redis, value) = (connect(&cluster, 0).await, "v".repeat(1 << 20));
    redis.send(format!("*2\r\n$4\r\nECHO\r\n${}\r\n{value}\r\n", value.len()).repeat(60)).await;
    for _ in 0..60 {
        assert_eq!(redis.reply().await.len(), value.len());
    }
}

#[tokio::test]
async fn received_commands_run_after_their_client_has_left() {
    let cluster = start(1, "").await;
    let (mut leaving, mut redis) = (connect(&cluster, 0).await, connect(&cluster, 0).await);
    leaving.send("INCR a\r\nDBSIZE\r\nDECR b\r\n".repeat(5)).await;
    drop(leaving);
    let have_run = async || redis.call("MGET a b").await == "[5 -5]";
    wait_until(LONG, "commands were dropped", have_run).await;
}
