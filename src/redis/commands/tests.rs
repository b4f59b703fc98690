//! Edge cases of the commands, and paged collections against the standard library's.

use std::collections::BTreeMap;

use bytes::Bytes;
use coterie_base::Wall;
use coterie_protocol::model::register::{Kind, Step, Time, encode_elements};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{KeyEntry, Keyspace};
use crate::reply::{Protocol, Reply};
use crate::table::Command;

const TIME: Time = Time { earliest: Wall(0), latest: Wall(0) };

#[test]
fn commands_handle_their_edge_cases() {
    let lines = "APPEND k he => :2; SETRANGE k 1 ello => :5; GETRANGE k 0 -100 => $1 h;
        GETRANGE k -100 -200 => $0; BITCOUNT k 1 => :18; BITCOUNT k 2 9 BIT => :3;
        BITPOS k 1 -100 -200 => :1; BITPOS k 0 9 => :-1; SETBIT k 47 1 => :0; GETBIT k 47 => :1;
        SETBIT k 4294967295 1 => -REFUSED; STRLEN k => :6; SET k 0.1 => +OK;
        INCRBYFLOAT k 0.2 => $3 0.3; SET k 0x1.8p1 => +OK; INCRBYFLOAT k 1e-4960 => -ERR value;
        INCRBYFLOAT k 1000.1 => $22 1003.09999999999999998; INCRBYFLOAT k inf => -ERR increment;
        DEL k => :1; HINCRBYFLOAT k a -1e-30 => $1 0; HRANDFIELD k -2 => *2 $1 a $1 a;
        HRANDFIELD k -999999 => -REFUSED; HSET k b 1 => :1;
        HSCAN k 0 MATCH b* NOVALUES => *2 $1 0 *1 $1 b; DEL k => :1; SADD k a b => :2;
        SMISMEMBER k b c => *2 :1 :0; SPOP k => $1; SPOP k 5 => *1; LPUSHX k a => :0;
        RPUSH k a b a => :3; LINSERT k AFTER b a => :4; LPOS k a RANK -2 COUNT 0 => *2 :2 :0;
        LPOS k b MAXLEN 1 => $-1; LREM k -2 a => :2; LSET k -1 c => +OK;
        LSET k 2 c => -ERR index; LRANGE k 0 -1 => *2 $1 a $1 c; SET k a IFEQ b => -REFUSED";
    let mut keyspace = Keyspace::of_one(KeyEntry::new(None, TIME, 1 << 20));
    for (line, expected) in lines.split(';').map(|it| it.split_once(" => ").unwrap()) {
        let args: Vec<_> = line.split_whitespace().map(Bytes::from).collect();
        let outcome = Command::of(&args).unwrap().run_on(&mut keyspace, &args);
        let reply = Reply::from(outcome).encoded(Protocol::Resp2);
        let reply = String::from_utf8_lossy(&reply).replace("\r\n", " ");
        assert!(reply.starts_with(&format!("{expected} ")), "{line} => {reply}");
    }
}

#[test]
fn edits_across_pages_and_programs_match_a_model() {
    let (mut rng, mut model) = (SmallRng::seed_from_u64(1), BTreeMap::<Bytes, Bytes>::new());
    let mut entry = KeyEntry::new(None, TIME, 1 << 20);
    for round in 1..500 {
        let words: Vec<Bytes> =
            (0..12).map(|_| vec![7_u8; rng.random_range(0..200)].into()).collect();
        assert_eq!(
            entry.collection(Kind::Hash).unwrap().get(&words[0]).as_ref(),
            model.get(&words[0])
        );
        let removed = words.iter().filter_map(|name| model.remove(name)).count();
        assert_eq!(entry.remove(Kind::Hash, &words), Ok(removed));
        if round % 50 == 0 {
            let (span, mut indexes) = (model.len() / 4..model.len() / 2, 0..);
            model.retain(|_, _| !span.contains(&indexes.next().unwrap()));
            entry.edit(Kind::Hash, &[(span, &[][..])]).unwrap();
        }
        model.extend(words.chunks(2).map(|it| (it[0].clone(), it[1].clone())));
        entry.insert(Kind::Hash, words.chunks(2)).unwrap();
        let Step::Store(Some(value)) = entry.into_step() else { panic!("nothing was stored") };
        assert_eq!(value.bytes, encode_elements(model.iter().flat_map(<[_; 2]>::from)));
        entry = KeyEntry::new(Some(value), TIME, 1 << 20);
    }
}
