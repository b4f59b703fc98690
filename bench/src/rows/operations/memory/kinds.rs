//! The kinds of request that make a node hold much memory, and the data that they read.

use std::io::Write as _;

use bytes::Bytes;
use coterie_client::Client;
use coterie_proto::transact_step::Action;
use coterie_proto::{
    BatchGetRequest, BatchSetEntry, BatchSetRequest, GetRequest, RegisterQueryRequest,
    RegisterWatchRequest, ScanRequest, SetRequest, TransactRequest, TransactStep, transact_step,
};
use coterie_redis::client::encode;
use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

use crate::stores::resp::Pool;

pub(super) const SMALL_KEY: &[u8] = b"small";
pub(super) const CHANNEL: &[u8] = b"channel";
/// The connections take turns at so many keys or groups.
const VARIANTS: usize = 16;
const LARGE_BYTES: usize = 1_000_000;
/// The large values of a batch or a transaction, which nearly reach its limit.
const ITEMS: usize = 4;
/// The keys of an MGET, and the size of each value.
const MEDIUM: (usize, usize) = (200, 50_000);
/// The keys that make the reply to KEYS large, and the length of each.
const LONG_NAMES: (usize, usize) = (2_000, 2_000);

pub(super) struct Kind {
    pub name: &'static str,
    pub protocol: Protocol,
    /// As they are sent.
    pub requests: Vec<Bytes>,
    /// Whether a call ends by itself.
    pub ends: bool,
    /// What another client keeps publishing meanwhile.
    pub published: Option<Bytes>,
}

#[derive(Clone, Copy)]
pub(super) enum Protocol {
    Redis,
    /// Each connection runs so many calls at a time.
    Grpc {
        path: &'static str,
        streams: usize,
    },
}

type Command = Vec<Bytes>;

pub(super) async fn fill(addresses: &[String], redis: &Pool) -> anyhow::Result<()> {
    let (client, large) = (Client::builder().connect(addresses)?, random(LARGE_BYTES));
    client.set(SMALL_KEY, large.slice(..12_000)).await?;
    for variant in 0..VARIANTS {
        client.set(name("large", variant), large.clone()).await?;
        redis.set_many(&[(name("large", variant), large.clone())]).await?;
        let group = client.registers().group(name("read", variant));
        for item in 0..ITEMS {
            group.set(name("", item), large.clone()).await?;
        }
    }
    let medium = (0..MEDIUM.0).map(|at| (name("medium", at), large.slice(..MEDIUM.1)));
    let long = (0..LONG_NAMES.0).map(|at| (name(&"n".repeat(LONG_NAMES.1), at), Bytes::new()));
    let small = [(SMALL_KEY.into(), large.slice(..3_000))];
    Ok(redis.set_many(&medium.chain(long).chain(small).collect::<Vec<_>>()).await?)
}

pub(super) fn all() -> anyhow::Result<Vec<Kind>> {
    let large = random(LARGE_BYTES);
    // These come last, because they would raise the peak of the next kind.
    let get = |_| GetRequest { key: SMALL_KEY.into(), ..GetRequest::default() };
    let many_streams =
        [grpc("30 small Gets each", "Kv/Get", 30, get), watches("100 Watches each", 100)];
    Ok(grpc_kinds(&large)?.into_iter().chain(redis_kinds(&large)).chain(many_streams).collect())
}

fn watches(name: &'static str, streams: usize) -> Kind {
    let watch = |_| RegisterWatchRequest { key: "absent".into(), ..Default::default() };
    Kind { ends: false, ..grpc(name, "Registers/Watch", streams, watch) }
}

fn grpc_kinds(large: &Bytes) -> anyhow::Result<Vec<Kind>> {
    let get = |key| GetRequest { key, ..GetRequest::default() };
    let set = |at, value| SetRequest { key: name("set", at), value, ..SetRequest::default() };
    let entry = |key| BatchSetEntry { key, value: large.clone(), ..BatchSetEntry::default() };
    let transact = |group, action: Action| {
        let action = Some(action);
        let step =
            |at| TransactStep { sort: name("", at), condition: None, action: action.clone() };
        TransactRequest { group, steps: (0..ITEMS).map(step).collect(), ..Default::default() }
    };
    let write = transact_step::Set { value: large.clone(), ..Default::default() };
    let mut zeros = GzEncoder::new(Vec::new(), Compression::default());
    zeros.write_all(&set(0, vec![0; LARGE_BYTES].into()).encode_to_vec())?;
    let compressed = vec![framed(true, &zeros.finish()?)];
    Ok(vec![
        grpc("Get", "Kv/Get", 4, |at| get(name("large", at))),
        grpc("small Get", "Kv/Get", 1, |_| get(SMALL_KEY.into())),
        grpc("BatchGet", "Kv/BatchGet", 1, |_| BatchGetRequest {
            keys: (0..VARIANTS).map(|at| name("large", at)).collect(),
            ..Default::default()
        }),
        grpc("Scan", "Kv/Scan", 1, |_| ScanRequest {
            prefix: "large".into(),
            ..Default::default()
        }),
        grpc("Set", "Kv/Set", 1, |at| set(at, large.clone())),
        Kind { requests: compressed, ..grpc("compressed Set", "Kv/Set", 1, |_| ()) },
        grpc("BatchSet", "Kv/BatchSet", 1, |at| BatchSetRequest {
            entries: (0..ITEMS).map(|item| entry(name("set", at * ITEMS + item))).collect(),
            ..Default::default()
        }),
        grpc("reading Transact", "RegisterGroups/Transact", 1, |at| {
            transact(name("read", at), Action::Get(transact_step::Get {}))
        }),
        grpc("writing Transact", "RegisterGroups/Transact", 1, |at| {
            transact(name("written", at), Action::Set(write.clone()))
        }),
        grpc("Query", "RegisterGroups/Query", 1, |at| RegisterQueryRequest {
            group: name("read", at),
            large_page: true,
            ..Default::default()
        }),
        watches("Watch", 1),
    ])
}

fn redis_kinds(large: &Bytes) -> Vec<Kind> {
    let get = |at| command("GET", [name("large", at)]);
    let eval = |source: &'static str| command("EVAL", [source.into(), "0".into()]);
    let pairs =
        |at| (0..ITEMS).flat_map(move |item| [name(&format!("{{{at}}}"), item), large.clone()]);
    let subscribe = redis("SUBSCRIBE", |_| vec![command("SUBSCRIBE", [CHANNEL.into()])]);
    vec![
        redis("pipelined GET", |at| vec![get(at); 20]),
        redis("pipelined small GETs", |_| vec![command("GET", [SMALL_KEY.into()]); 2_000]),
        redis("MGET", |_| vec![command("MGET", (0..MEDIUM.0).map(|at| name("medium", at)))]),
        redis("EXISTS", |_| vec![command("EXISTS", (0..8_000).map(|at| name("", at)))]),
        redis("KEYS", |_| vec![command("KEYS", ["*".into()])]),
        redis("SET", |at| vec![command("SET", [name("set", at), large.clone()])]),
        redis("MSET", |at| vec![command("MSET", pairs(at))]),
        redis("EXEC", |at| {
            [vec![command("MULTI", [])], vec![get(at); 6], vec![command("EXEC", [])]].concat()
        }),
        redis("EVAL with a large reply", |_| vec![eval("return ('x'):rep(4e6)"); 4]),
        Kind {
            ends: false,
            ..redis("EVAL that fills its memory", |_| {
                vec![eval("local t = {} for i = 1, 1e3 do t[i] = ('x'):rep(4e6 + i) end")]
            })
        },
        Kind { ends: false, published: Some(large.clone()), ..subscribe },
    ]
}

fn grpc<M: Message>(
    name: &'static str,
    path: &'static str,
    streams: usize,
    message: impl Fn(usize) -> M,
) -> Kind {
    let requests = (0..VARIANTS).map(|at| framed(false, &message(at).encode_to_vec())).collect();
    Kind { name, protocol: Protocol::Grpc { path, streams }, requests, ends: true, published: None }
}

fn framed(is_compressed: bool, message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).expect("a message of a few megabytes");
    [&[u8::from(is_compressed)], &length.to_be_bytes()[..], message].concat().into()
}

fn redis(name: &'static str, commands: impl Fn(usize) -> Vec<Command>) -> Kind {
    let request = |variant| {
        let mut bytes = Vec::new();
        for words in commands(variant).into_iter().chain([command("PING", [])]) {
            encode(&words.iter().map(|word| &word[..]).collect::<Vec<_>>(), &mut bytes);
        }
        bytes.into()
    };
    let requests = (0..VARIANTS).map(request).collect();
    Kind { name, protocol: Protocol::Redis, requests, ends: true, published: None }
}

fn command(name: &'static str, arguments: impl IntoIterator<Item = Bytes>) -> Command {
    [name.into()].into_iter().chain(arguments).collect()
}

fn name(prefix: &str, number: usize) -> Bytes {
    format!("{prefix}{number}").into()
}

fn random(bytes: usize) -> Bytes {
    rand::random_iter().take(bytes).collect()
}
