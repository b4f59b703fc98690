//! `import --from-redis`, from a small mock of Redis.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::{Cluster, directory};
use crate::common::{assert_says, wait_until};
use crate::process::coterie;

const PASSWORD: &str = "hunter/two";
const DATABASES: usize = 18;
const PAGE_KEYS: usize = 100;

/// A database, a name, a type, the elements and a PTTL.
type Key = (usize, String, &'static str, Vec<String>, i64);

#[derive(Default)]
struct Mock {
    keys: Vec<Key>,
    info: &'static str,
    /// Replaces `info` once a value has been read.
    later_info: Option<&'static str>,
    /// The keys whose values were read.
    read: Mutex<Vec<String>>,
    /// How often TYPE still calls a hash a string.
    stale_types: AtomicUsize,
}

fn key(database: usize, name: &str, kind: &'static str, elements: &[&str]) -> Key {
    (database, name.to_owned(), kind, elements.iter().map(|&it| it.to_owned()).collect(), -1)
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

fn array(replies: impl IntoIterator<Item = String>) -> String {
    let replies: Vec<String> = replies.into_iter().collect();
    format!("*{}\r\n{}", replies.len(), replies.concat())
}

fn read_command(input: &mut BufReader<&TcpStream>) -> Option<Vec<String>> {
    let number = |input: &mut BufReader<&TcpStream>| {
        input.lines().next()?.ok()?.get(1..)?.parse::<usize>().ok()
    };
    let mut words = Vec::new();
    for _ in 0..number(input)? {
        let mut word = vec![0; number(input)? + 2];
        input.read_exact(&mut word).ok()?;
        words.push(String::from_utf8_lossy(&word[..word.len() - 2]).into_owned());
    }
    Some(words)
}

impl Mock {
    /// Returns its address.
    fn start(self) -> (Arc<Self>, String) {
        let (mock, listener) = (Arc::new(self), TcpListener::bind("127.0.0.1:0").unwrap());
        let (served, address) = (mock.clone(), listener.local_addr().unwrap().to_string());
        std::thread::spawn(move || listener.incoming().for_each(|it| served.serve(&it.unwrap())));
        (mock, address)
    }

    fn serve(&self, mut socket: &TcpStream) {
        socket.set_nodelay(true).unwrap();
        let (mut input, mut database, mut is_known) = (BufReader::new(socket), 0, false);
        let mut queued = None::<Vec<String>>;
        while let Some(words) = read_command(&mut input) {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            let reply = match (&words[..], &mut queued) {
                (["AUTH", .., PASSWORD], _) => {
                    is_known = true;
                    "+OK\r\n".to_owned()
                }
                (["AUTH", .., password], _) => format!("-ERR no such password: {password}\r\n"),
                _ if !is_known => "-NOAUTH Authentication required.\r\n".to_owned(),
                (["SELECT", number], _) => {
                    database = number.parse().unwrap();
                    if database < DATABASES { "+OK\r\n" } else { "-ERR out of range\r\n" }
                        .to_owned()
                }
                (["MULTI"], queued) => {
                    *queued = Some(Vec::new());
                    "+OK\r\n".to_owned()
                }
                (["EXEC"], queued) => array(queued.take().unwrap()),
                (_, Some(queued)) => {
                    queued.push(self.run(database, &words));
                    "+QUEUED\r\n".to_owned()
                }
                (_, None) => self.run(database, &words),
            };
            if socket.write_all(reply.as_bytes()).is_err() {
                return;
            }
        }
    }

    fn run(&self, database: usize, words: &[&str]) -> String {
        let keys = || self.keys.iter().filter(|key| key.0 == database);
        let found = keys().find(|key| words.get(1) == Some(&&*key.1));
        match (words[0], found) {
            ("INFO", _) if self.read.lock().unwrap().is_empty() => bulk(self.info),
            ("INFO", _) => bulk(self.later_info.unwrap_or(self.info)),
            // Valkey lists its modules like this.
            ("HELLO", _) => array([bulk("modules"), array([array([bulk("args"), array([])])])]),
            // Like a server that has not counted its keys yet.
            ("DBSIZE", _) if database > 0 => ":0\r\n".to_owned(),
            ("DBSIZE", _) => format!(":{}\r\n", keys().count()),
            ("SCAN", _) => {
                let start: usize = words[1].parse().unwrap();
                let next = if start + PAGE_KEYS < keys().count() { start + PAGE_KEYS } else { 0 };
                let page = keys().skip(start).take(PAGE_KEYS).map(|key| bulk(&key.1));
                array([bulk(&next.to_string()), array(page)])
            }
            ("TYPE", Some((_, _, "hash", ..))) if self.stale_types.swap(0, Relaxed) > 0 => {
                "+string\r\n".to_owned()
            }
            ("TYPE", Some(key)) => format!("+{}\r\n", key.2),
            ("PTTL", Some(key)) => format!(":{}\r\n", key.4),
            ("STRLEN", Some((_, _, "string", value, _))) => format!(":{}\r\n", value[0].len()),
            ("STRLEN", Some(_)) => "-WRONGTYPE\r\n".to_owned(),
            ("HLEN" | "SCARD" | "LLEN" | "ZCARD", Some(key)) => format!(":{}\r\n", key.3.len()),
            (
                "GET" | "HGETALL" | "SMEMBERS" | "LRANGE" | "ZRANGE",
                Some((_, name, kind, elements, _)),
            ) => {
                self.read.lock().unwrap().push(name.clone());
                if *kind == "string" {
                    bulk(&elements[0])
                } else {
                    array(elements.iter().map(|it| bulk(it)))
                }
            }
            _ => "-ERR unknown command\r\n".to_owned(),
        }
    }
}

async fn export(cluster: &Cluster) -> Vec<Value> {
    let out = coterie(&["export", "--addr", &cluster.address(0)]).await.exits(0).out;
    let mut lines: Vec<Value> = out.lines().map(|it| serde_json::from_str(it).unwrap()).collect();
    lines.sort_by_key(|line| line["register"].to_string());
    lines
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_type_and_database_is_copied_and_the_rest_is_reported() {
    let (full, large) = ("x".repeat(1024), "x".repeat(1025));
    let mut keys = vec![
        key(0, "a", "string", &[&full]),
        key(0, "b", "hash", &["z", "1", "y", "2"]),
        key(3, "c", "set", &["z", "y"]),
        key(15, "d", "list", &["z", "y", "z"]),
        key(0, "large", "string", &[&large]),
        key(3, "wide", "list", &[&full, &full]),
        key(0, &"k".repeat(5000), "string", &["v"]),
        key(0, "ranks", "zset", &["z", "1.5", "y", "inf"]),
        key(0, "events", "stream", &[]),
        key(17, "far", "string", &["v"]),
    ];
    keys[3].4 = 1 << 62;
    let (mock, address) = Mock { keys, stale_types: 1.into(), ..Mock::default() }.start();
    let cluster =
        Cluster::start_with(1, "partitions = 16\n[limits]\nvalue_bytes = \"1KiB\"\n").await;
    let (dir, target) = (directory(), cluster.address(0));
    let import = async |url: &str, flags: &[&str]| {
        let said =
            coterie(&[&["import", "--addr", &target, "--from-redis", url][..], flags].concat())
                .await;
        assert!(!said.out.contains("hunter") && !said.err.contains("hunter"), "{said:?}");
        said
    };

    let (url, plain) =
        (format!("redis://app:hunter%2Ftwo@{address}"), format!("redis://{address}"));
    assert_says(&import(&plain, &[]).await.exits(1).err, &["needs a password"]);
    let wrong = import(&format!("redis://:hunter@{address}"), &[]).await.exits(1);
    assert_says(&wrong.err, &["refused the user or the password"]);
    import(&format!("{url}/16"), &[]).await.exits(2);
    for flag in ["--trim", "--format=csv", "--consistency=all", "--redis-ca-file=ca", "file"] {
        import(&url, &[flag]).await.exits(2);
    }
    coterie(&["import", "file", "--redis-ca-file=ca"]).await.exits(2);
    let (_, node) = Mock { info: "cluster_enabled:1", ..Mock::default() }.start();
    assert_says(&import(&url.replace(&address, &node), &[]).await.exits(1).err, &["Redis Cluster"]);

    let file = dir.path().join("password");
    std::fs::write(&file, format!("{PASSWORD}\n")).unwrap();
    import(&format!("{plain}/15"), &["--redis-password-file", file.to_str().unwrap()])
        .await
        .exits(0);
    assert_eq!(export(&cluster).await.len(), 1);

    let said = import(&url, &["--failures-max=1"]).await.exits(1);
    assert_says(&said.out, &["imported 5 records"]);
    assert_says(
        &said.err,
        &["1 key of the unsupported type stream", "1 key in database 17", "database 3: key `wide`"],
    );
    let summary: Value =
        serde_json::from_str(&import(&url, &["-o", "json"]).await.exits(1).out).unwrap();
    assert_eq!(
        ["oversized_keys", "oversized_values"].map(|it| summary["skipped"][it].clone()),
        [1, 2]
    );
    assert!(!mock.read.lock().unwrap().contains(&"large".to_owned()));
    let mut lines = export(&cluster).await;
    let expires_ms = lines[3].as_object_mut().unwrap().remove("expires_ms").unwrap();
    assert!(expires_ms.as_u64() > Some(1 << 62));
    let expected = [
        json!({"register": "a", "value": full}),
        json!({"register": "b", "type": "hash", "value": {"y": "2", "z": "1"}}),
        json!({"register": "c", "database": 3, "type": "set", "value": ["y", "z"]}),
        json!({"register": "d", "database": 15, "type": "list", "value": ["z", "y", "z"]}),
        json!({"register": "ranks", "type": "zset", "value": {"y": "inf", "z": "1.5"}}),
    ];
    assert_eq!(lines, expected);

    let last = format!("{url}/15");
    let verify = async || import(&last, &["--prefix=cache:", "--verify"]).await;
    assert_says(&verify().await.exits(1).out, &["register `cache:d` is missing"]);
    import(&last, &["--prefix=cache:", "--no-overwrite"]).await.exits(0);
    verify().await.exits(0);
}

#[tokio::test]
async fn a_source_that_was_not_read_whole_fails_the_import() {
    let cluster = Cluster::start_with(1, "partitions = 16\n").await;
    for (info, later_info, why) in [
        ("master_link_down_since_seconds:-1", None, "not finished its sync"),
        ("role:slave", None, "needs INFO"),
        ("db0:keys=2", None, "reports 2 keys, but the scan found 1"),
        ("db20:keys=1", None, "cannot select database 18"),
        ("master_link_status:up", Some("master_link_status:down"), "lost its master"),
        ("run_id:a", Some("run_id:b"), "restarted"),
        ("db0:keys=1,subexpiry=1", None, "--allow-loss expiry"),
        ("", Some("rdb_changes_since_last_save:1"), "stop its writers"),
        ("", Some("loading:1"), "still loading"),
        ("", Some("cmdstat_swapdb:calls=1"), "SWAPDB"),
    ] {
        let keys = vec![key(0, "a", "string", &["v"])];
        let (_, address) = Mock { keys, info, later_info, ..Mock::default() }.start();
        let url = format!("redis://:{PASSWORD}@{address}");
        let said = coterie(&["import", "--from-redis", &url, "--addr", &cluster.address(0)]).await;
        assert_says(&said.exits(1).err, &[why]);
    }
}

#[tokio::test]
async fn a_dry_run_reports_what_would_not_work_without_a_cluster() {
    for (info, limit, code, finding) in [
        ("cmdstat_zadd:calls=1\ncmdstat_config|get:calls=1", "2B", 0, "would import 1 key"),
        ("cmdstat_mset:calls=1\ncmdstat_xadd:calls=0", "2B", 0, "redis.allow_non_atomic"),
        ("cmdstat_blpop:calls=2", "2B", 1, "BLPOP (2 calls)"),
        ("cmdstat_get:calls=1", "1B", 1, "key `a`"),
        ("", "2B", 1, "no command was checked"),
    ] {
        let keys = vec![key(0, "a", "string", &["vv"])];
        let (_, address) = Mock { keys, info, ..Mock::default() }.start();
        let url = format!("redis://:{PASSWORD}@{address}");
        let words = ["import", "--from-redis", &url, "--dry-run", "--value-bytes", limit];
        assert_says(&coterie(&words).await.exits(code).out, &[finding, "cannot know"]);
    }
    coterie(&["import", "file", "--from-redis", "redis://127.0.0.1:1", "--dry-run"]).await.exits(2);
    assert_says(&coterie(&["import", "--dry-run"]).await.exits(2).err, &["--from-redis"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: a variation, with a kill"]
async fn an_import_from_redis_survives_the_loss_of_the_node_that_it_was_given() {
    const KEYS: usize = 1500;
    let keys = (0..KEYS).map(|number| key(0, &format!("k{number}"), "string", &["v"])).collect();
    let (_, address) = Mock { keys, ..Mock::default() }.start();
    let mut cluster = Cluster::start_with(3, "partitions = 16\n").await;
    let (url, target) = (format!("redis://:{PASSWORD}@{address}"), cluster.address(2));
    let words = ["import", "--from-redis", &url, "--addr", &target, "--in-flight=16"];
    let kill = async {
        let registers = cluster.client_of(0).registers();
        let has_begun = async || {
            registers.scan("").next().await.is_ok_and(|page| page.is_some_and(|it| it.len() > 50))
        };
        wait_until(Duration::from_secs(60), "the import has not begun", has_begun).await;
        cluster.kill(2);
    };
    let (said, ()) = tokio::join!(coterie(&words), kill);
    said.exits(0);
    assert_eq!(export(&cluster).await.len(), KEYS);
}
