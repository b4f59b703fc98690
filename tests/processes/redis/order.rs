//! The order of pipelined commands across keys, and of the messages of one key.

use std::cell::Cell;
use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::client::Redis;
use super::{LONG, connect, start};
use crate::cluster::Cluster;
use crate::common::wait_until;
use crate::process::Signal;

const KEYS: usize = 12;

/// A pipeline may fail if a node stalls for a replica timeout. On a busy machine, a process can wait
/// longer than the default one for a CPU. The request timeout still spans several replica timeouts.
async fn start_patient() -> Cluster {
    start(3, "[timeouts]\nreplica = \"2s\"\nrequest = \"20s\"\n").await
}

/// Sends the commands at once, and returns their replies. None may be an error.
async fn pipeline(redis: &mut Redis, commands: impl IntoIterator<Item = String>) -> Vec<String> {
    let commands: Vec<String> = commands.into_iter().collect();
    redis.send(commands.join("\r\n") + "\r\n").await;
    let mut replies = Vec::new();
    for command in commands {
        let reply = redis.reply().await;
        assert!(!reply.starts_with('-'), "{command} => {reply}");
        replies.push(reply);
    }
    replies
}

/// A writer sets the keys from first to last, and a reader gets them from last to first.
#[tokio::test]
async fn pipelines_of_only_sets_and_only_gets_take_effect_in_order() {
    let cluster = start_patient().await;
    let (mut writer, mut reader) = (connect(&cluster, 0).await, connect(&cluster, 1).await);
    let is_over = &Cell::new(false);
    let write = async {
        for turn in 1..=60 {
            pipeline(&mut writer, (0..KEYS).map(|key| format!("SET k{key} {turn}"))).await;
        }
        is_over.set(true);
    };
    let read = async {
        while !is_over.get() {
            let gets = (0..KEYS).rev().map(|key| format!("GET k{key}"));
            assert_rising(&pipeline(&mut reader, gets).await);
        }
    };
    tokio::join!(write, read);
}

/// Each key that was read later is at least as new.
fn assert_rising(replies: &[String]) {
    let values: Vec<u64> = replies.iter().map(|it| it.parse().unwrap_or(0)).collect();
    assert!(values.is_sorted(), "a later key was set first: {values:?}");
}

/// A writer sets the keys from first to last, and readers read them from last to first.
#[tokio::test]
#[ignore = "soak: 450 rounds of pipelines, and a restart"]
async fn a_pipeline_takes_effect_in_order_and_survives_the_restart_of_a_proposer() {
    let mut cluster = start_patient().await;
    let (mut writer, mut mixed, mut single) =
        (connect(&cluster, 0).await, connect(&cluster, 1).await, connect(&cluster, 1).await);
    let (turn, is_over) = (&Cell::new(0), &Cell::new(false));
    let set = |key: usize, value: u64| format!("{} k{key} {value}", ["SET", "GETSET"][key % 2]);
    let read = |key: usize| format!("{} k{key} 0", ["INCRBY", "DECRBY"][key % 2]);
    let write = async {
        while !is_over.get() {
            turn.set(turn.get() + 1);
            pipeline(&mut writer, (0..KEYS).map(|key| set(key, turn.get()))).await;
        }
    };
    let read_mixed = async {
        while !is_over.get() {
            assert_rising(&pipeline(&mut mixed, (0..KEYS).rev().map(read)).await);
        }
    };
    let read_singly = async {
        while !is_over.get() {
            let mut values = Vec::new();
            for key in (0..KEYS).rev() {
                values.extend(pipeline(&mut single, [format!("GET k{key}")]).await);
            }
            assert_rising(&values);
        }
    };
    let restart = async {
        let go_on = async || {
            let goal = turn.get() + 150;
            wait_until(LONG, "the writer makes no progress", async || turn.get() >= goal).await;
        };
        go_on().await;
        cluster.signal(2, Signal::TERM);
        assert!(cluster.take(2).end_within(LONG).await.unwrap().success());
        go_on().await;
        cluster.start_nodes([2]).await;
        go_on().await;
        is_over.set(true);
    };
    tokio::join!(write, read_mixed, read_singly, restart);
}

/// After the restart, no node knows the sizes. Each program stops early, and some exceed their allowance.
#[tokio::test]
async fn large_values_and_long_replies_cause_no_error_in_a_mixed_pipeline() {
    let mut cluster = start_patient().await;
    let (mut redis, value) = (connect(&cluster, 0).await, "v".repeat(700 << 10));
    for key in 0..KEYS {
        assert_eq!(redis.set(&format!("big{key}"), &value).await, "OK");
    }
    cluster.kill_at_once(&[0, 1, 2]);
    cluster.start_nodes(0..3).await;
    let run = async |node: usize| {
        let mut redis = connect(&cluster, node).await;
        let steps = |key| {
            let get = format!("GET big{key}");
            [get.clone(), get.clone(), format!("INCR n{node}"), get]
        };
        let replies = pipeline(&mut redis, (0..KEYS).flat_map(steps)).await;
        for (count, [first, second, sum, third]) in replies.as_chunks().0.iter().enumerate() {
            assert!([first, second, third] == [&value; 3] && *sum == (count + 1).to_string());
        }
    };
    join_all((0..3).map(run)).await;
}

#[tokio::test]
async fn messages_arrive_in_the_order_of_their_commits_and_of_their_connections() {
    assert_messages_are_ordered("'publish'").await;
}

#[tokio::test]
#[ignore = "long soak: a variation, with another script"]
async fn a_script_that_builds_the_name_of_publish_keeps_that_order() {
    assert_messages_are_ordered("'pub'..'lish'").await;
}

/// Each message has the writer, its own count of messages, the key, and the key's new value.
/// `publish` is the Lua expression for the command's name.
async fn assert_messages_are_ordered(publish: &str) {
    const TURNS: usize = 60;
    let message = "ARGV[1]..':'..KEYS[1]..':'..redis.call('incr', KEYS[1])";
    let script = format!("\"return redis.call({publish}, 'c', {message})\"");
    let cluster = start_patient().await;
    let mut reader = connect(&cluster, 2).await;
    reader.play("SUBSCRIBE c => [subscribe c 1]").await;
    let write = async |writer: usize| {
        let mut redis = connect(&cluster, writer % 3).await;
        for turn in 0..TURNS {
            let eval = |at: usize| {
                format!("EVAL {script} 1 k{} {writer}:{}", (at + writer) % 3, 4 * turn + at)
            };
            let plain = format!("PUBLISH c {writer}:{}:none:0", 4 * turn + 3);
            if writer < 3 {
                pipeline(&mut redis, (0..3).map(eval).chain([plain])).await;
            } else {
                pipeline(&mut redis, [eval(0)]).await;
                pipeline(&mut redis, [eval(1)]).await;
                let replies =
                    pipeline(&mut redis, ["MULTI".into(), eval(2), plain, "EXEC".into()]).await;
                assert_eq!(replies[3], "[0 1]");
            }
        }
    };
    join_all((0..6).map(write)).await;
    let mut counts = BTreeMap::<String, usize>::new();
    for _ in 0..6 * 4 * TURNS {
        let message = reader.reply().await;
        let fields: Vec<&str> = message.trim_end_matches(']').split([' ', ':']).collect();
        let ["[message", "c", writer, sent, key, value] = fields[..] else { panic!("{message}") };
        let mut count =
            |name: &str| *counts.entry(name.to_owned()).and_modify(|it| *it += 1).or_insert(1);
        assert_eq!(sent, (count(writer) - 1).to_string(), "{message}");
        assert!(key == "none" || value == count(key).to_string(), "{message}");
    }
}
