//! The bodies of the fuzz targets in `fuzz/`. Only tests and fuzz builds compile this module.
//!
//! A mutation almost never keeps a checksum valid, so each input is checked twice: as it is, and
//! with its checksums recomputed.

use bytes::{BufMut as _, Bytes, BytesMut};
use coterie_base::{Actor, ClusterId, CommitNumber, Dot, Key, Partition, RequestId, Stamp, Wall};
use coterie_protocol::codec::Checked as _;
use coterie_protocol::control::{Hello, Said};
use coterie_protocol::model::{Content, Context, Record, Sealed, Sibling};
use coterie_protocol::ring::Placement;
use coterie_protocol::wire::Packet;
use coterie_redis::parser::parse_all;
use coterie_redis::{check_stored, fuzzing};
use coterie_store::{BatchPoint, COMMIT_KEY, CommitPoint, JournalBuffer, Secret, journal};
use xxhash_rust::xxh3::xxh3_64;

use crate::backup::block::{BlockEncoder, read_block};
use crate::backup::{BackupEntry, Manifest, manifest};
use crate::peers::frame::{self, Decoder, Frame, PREAMBLE};
use crate::ports::scan::token::{PageToken, prefix_hash};

/// The cluster and the partition of the wire fixtures.
const CLUSTER: ClusterId = ClusterId(0x0c0d_0e0f);
const PARTITION: Partition = Partition(1027);
/// The headers of a frame and of a backup block.
const FRAME_HEADER_BYTES: usize = 9;
const BLOCK_HEADER_BYTES: usize = 9;
/// The bytes of a journal batch before and after its entries.
const BATCH_HEAD_BYTES: usize = 13;
const BATCH_TAIL_BYTES: usize = 13;
const BATCH_MAGIC: &[u8] = b"FJL\x03";

/// The samples in a wire fixture, which has one for each kind of message.
macro_rules! fixture {
    ($name:literal) => {
        unhex(include_str!(concat!("../../tests/fixtures/22ef933/wire/", $name, ".hex")))
    };
}

/// One decoder and its properties.
pub struct Target {
    /// The name of its binary and of its corpus.
    pub name: &'static str,
    seeds: fn() -> Vec<Vec<u8>>,
    /// Recomputes the checksums of an input.
    reseal: fn(&[u8]) -> Vec<u8>,
    /// Asserts the properties, and returns whether the input was accepted.
    check: fn(Bytes) -> bool,
    /// The heap that a run may use: a fixed number of bytes, and a number for each input byte.
    heap: (usize, usize),
}

/// Covers a few copies of the decoded value, which is larger than its encoding.
const PROPORTIONAL: (usize, usize) = (16 << 10, 128);

/// Every target.
pub const TARGETS: &[Target] = &[
    // The reader makes room for one frame of the largest size.
    Target::new("frames", frame_seeds, reseal_frames, frames).with_heap(3 << 20, 128),
    Target::new("data_messages", || fixture!("envelopes"), <[u8]>::to_vec, data_message),
    Target::new("control_messages", control_seeds, <[u8]>::to_vec, control_message),
    Target::new("placements", || fixture!("placements"), <[u8]>::to_vec, placement),
    Target::new("records", record_seeds, reseal_record, record),
    Target::new("contexts", || fixture!("contexts"), reseal_crc, context),
    Target::new("page_tokens", || fixture!("page-tokens"), reseal_crc, page_token),
    Target::new("journal", journal_seeds, reseal_journal, journal_batches),
    // Deflate expands a byte to at most 1,032, and a value of two bytes takes 48 in memory.
    Target::new("backup_blocks", block_seeds, reseal_block, block).with_heap(2 << 20, 64 << 10),
    Target::new("backup_manifest", manifest_seeds, reseal_manifest, backup_manifest),
    Target::new("redis_requests", redis_request_seeds, <[u8]>::to_vec, redis_requests),
    Target::new("collections", collection_seeds, <[u8]>::to_vec, collection),
    // A short command can ask for half a million elements, and a script has its own memory limit.
    Target::new("redis_commands", fuzzing::command_seeds, <[u8]>::to_vec, fuzzing::commands)
        .with_heap(128 << 20, 128),
    Target::new("redis_json", fuzzing::json_seeds, <[u8]>::to_vec, fuzzing::json)
        .with_heap(64 << 20, 128),
];

impl Target {
    /// The target with this name, which must exist.
    pub fn named(name: &str) -> &'static Self {
        TARGETS.iter().find(|target| target.name == name).expect("the name of a target")
    }

    /// Valid inputs. Panics if the decoder rejects one, or if resealing changes it.
    pub fn seeds(&self) -> Vec<Vec<u8>> {
        let seeds = (self.seeds)();
        for seed in &seeds {
            assert!((self.check)(seed.clone().into()), "{} rejects {seed:02x?}", self.name);
            assert_eq!(&(self.reseal)(seed), seed, "{} reseals wrongly", self.name);
        }
        seeds
    }

    /// Panics if a property does not hold. Returns whether the resealed input was accepted.
    pub fn run(&self, input: &[u8]) -> bool {
        let resealed = (self.reseal)(input);
        if resealed != input {
            (self.check)(Bytes::copy_from_slice(input));
        }
        (self.check)(resealed.into())
    }

    /// The most heap that [`Self::run`] may use. The allocator in `fuzz/` measures it.
    pub fn heap_bytes_max(&self, input_bytes: usize) -> usize {
        self.heap.0 + self.heap.1 * input_bytes
    }

    const fn new(
        name: &'static str,
        seeds: fn() -> Vec<Vec<u8>>,
        reseal: fn(&[u8]) -> Vec<u8>,
        check: fn(Bytes) -> bool,
    ) -> Self {
        Self { name, seeds, reseal, check, heap: PROPORTIONAL }
    }

    const fn with_heap(self, fixed: usize, per_byte: usize) -> Self {
        Self { heap: (fixed, per_byte), ..self }
    }
}

fn unhex(fixture: &str) -> Vec<Vec<u8>> {
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
    fixture.lines().map(|line| line.as_bytes().chunks(2).map(byte).collect()).collect()
}

fn key() -> Key {
    Key::new("cart/17").unwrap()
}

/// A stream gives the same frames however it is split, and its messages can be sent on.
fn frames(stream: Bytes) -> bool {
    let (frames, is_valid) = read_frames(&stream, usize::MAX);
    assert_eq!(read_frames(&stream, 1 + stream.len() % 23), (frames.clone(), is_valid));
    let (mut again, mut sent) = (BytesMut::new(), vec![Frame::Hello(Bytes::new())]);
    frame::encode_hello(&mut again, b"");
    for frame in &frames {
        if let Frame::Message(message) = frame {
            frame::encode_message(&mut again, |out| out.put_slice(message)).unwrap();
            sent.push(frame.clone());
        }
    }
    assert_eq!(read_frames(&again, usize::MAX), (sent, true));
    is_valid && !frames.is_empty()
}

/// The frames before the first error, and whether there was no error.
fn read_frames(stream: &[u8], piece_bytes: usize) -> (Vec<Frame>, bool) {
    let (mut decoder, mut read, mut frames) = (Decoder::default(), BytesMut::new(), vec![]);
    for piece in stream.chunks(piece_bytes) {
        decoder.reserve(&mut read);
        read.put_slice(piece);
        while let Some(next) = decoder.next(&mut read).transpose() {
            let Ok(frame) = next else { return (frames, false) };
            frames.push(frame);
            decoder.trust();
        }
    }
    (frames, true)
}

fn frame_seeds() -> Vec<Vec<u8>> {
    // The encoder chunks only messages of over a megabyte, but the decoder accepts small chunks.
    let mut chunked = BytesMut::new();
    frame::encode_hello(&mut chunked, b"hello");
    chunked.put_slice(b"\x06\0\0\0crc.\x04\x04\0\0\0ab\x02\0\0\0crc.\x05cd");
    [fixture!("frames"), vec![reseal_frames(&chunked)]].concat()
}

fn reseal_frames(input: &[u8]) -> Vec<u8> {
    let (mut stream, mut at) = (input.to_vec(), PREAMBLE.len());
    while let Some(length) = stream.get(at..).and_then(<[u8]>::first_chunk) {
        let end = at + FRAME_HEADER_BYTES + u32::from_le_bytes(*length) as usize;
        let Some(frame) = stream.get_mut(at..end) else { break };
        let crc = crc32fast::hash(&frame[8..]);
        frame[4..8].copy_from_slice(&crc.to_le_bytes());
        at = end;
    }
    stream
}

fn data_message(bytes: Bytes) -> bool {
    let mut packets = Vec::new();
    if Packet::decode_all(bytes, &mut packets).is_err() {
        return false;
    }
    for packet in packets {
        let mut again = Vec::new();
        packet.encode(&mut again);
        assert_eq!(Packet::decode(again.into()), Ok(packet));
    }
    true
}

fn control_message(bytes: Bytes) -> bool {
    if let Ok(hello) = Hello::decode(bytes.clone()) {
        assert_eq!(Hello::decode(hello.encode()), Ok(hello));
        return true;
    }
    let Ok(said) = Said::decode(bytes) else { return false };
    assert_eq!(Said::decode(said.encode()), Ok(said));
    true
}

fn control_seeds() -> Vec<Vec<u8>> {
    [fixture!("hellos"), fixture!("control")].concat()
}

/// Nodes compare placements by the hash of their bytes, so only one encoding may be accepted.
fn placement(bytes: Bytes) -> bool {
    let Ok(placement) = Placement::decode(&bytes) else { return false };
    assert_eq!(bytes, placement.encode());
    true
}

/// Only the canonical encoding is accepted, and merging any accepted record gives a valid one.
fn record(stored: Bytes) -> bool {
    let Ok(sealed) = Sealed::from_stored(stored) else { return false };
    let Ok(record) = sealed.open(PARTITION, &key()) else { return false };
    assert_eq!(record.seal(PARTITION, &key()), sealed);
    assert!(record.encode().len() <= record.encoded_len_max());
    assert_eq!(record.merge(&record), record);
    assert!(record.visible(Wall(0)).iter().all(|sibling| sibling.value().is_some()));
    let other = record_with_history();
    let merged = record.merge(&other);
    assert!(merged.contains(&record) && merged.contains(&other));
    assert_eq!(Record::decode(merged.encode()), Ok(merged));
    true
}

/// Two concurrent writes that replaced the same request.
fn record_with_history() -> Record {
    let write = |record: &Record, number: u8| {
        let sibling = Sibling {
            dot: Dot::new(Actor(number.into()), Stamp(number.into())),
            content: Content::Value(vec![number; 40].into()),
            expiry: None,
            request: Some(RequestId([number; 16])),
        };
        record.write_with_history(None, number == 2, sibling)
    };
    let first = write(&Record::default(), 1);
    write(&first, 2).merge(&write(&first, 3))
}

fn record_seeds() -> Vec<Vec<u8>> {
    let with_history = record_with_history().seal(PARTITION, &key());
    [fixture!("records"), vec![with_history.stored().to_vec()]].concat()
}

fn reseal_record(input: &[u8]) -> Vec<u8> {
    let body = input.get(4..).unwrap_or_default();
    let crc = coterie_protocol::model::checksum(PARTITION, &key(), body);
    [&crc.to_le_bytes(), body].concat()
}

fn context(bytes: Bytes) -> bool {
    let Ok(context) = Context::decode(bytes.clone(), CLUSTER, &key()) else { return false };
    assert_eq!((context.cluster, context.key_hash), (CLUSTER, key().hash()));
    assert!(!context.partial);
    assert_eq!(context.encode(), bytes);
    true
}

fn page_token(bytes: Bytes) -> bool {
    let (prefix, partitions) = (prefix_hash(b"cart/"), 4096);
    let token = PageToken::decode(bytes.clone(), CLUSTER, prefix, partitions);
    let Ok(token) = token else { return false };
    assert!(token.partition.0 < partitions);
    assert_eq!(token.encode(), bytes);
    true
}

fn reseal_crc(input: &[u8]) -> Vec<u8> {
    let mut out = BytesMut::from(&input[..input.len().saturating_sub(4)]);
    out.put_crc();
    out.into()
}

/// A batch does not depend on what follows it, and a truncated one is never taken for damage.
fn journal_batches(bytes: Bytes) -> bool {
    let (secret, mut rest, mut sequence) = (Secret::default(), &bytes[..], None);
    while let Ok(batch) = journal::parse(rest, secret) {
        let (own, after) = rest.split_at(batch.len);
        assert_eq!(journal::parse(own, secret).map(|alone| alone.len), Ok(own.len()));
        for cut in [own.len() / 2, own.len() - 1] {
            assert_eq!(journal::parse(&own[..cut], secret).err(), Some(journal::Fault::Short));
        }
        let count = u32::from_le_bytes(*own[1..].first_chunk().unwrap());
        assert!(journal::items(own).count() <= count as usize);
        (rest, sequence) = (after, Some(batch.sequence));
    }
    let mut window = JournalBuffer::new(std::io::Cursor::new(rest), rest.len() as u64);
    if let Some(at) = journal::promised_behind(&mut window, None, sequence, secret) {
        let at = usize::try_from(at).unwrap();
        assert!(at > 0 && journal::parse(&rest[at..], secret).is_ok());
    }
    rest.is_empty()
}

fn journal_seeds() -> Vec<Vec<u8>> {
    let batch = |number: u64| {
        let mut out = vec![1, 2, 0, 0, 0];
        out.put_u64_le(number);
        for (key, value) in [(&b"key"[..], "value".into()), (COMMIT_KEY, batch_point(number))] {
            out.put_slice(&[2, 0, 0]);
            out.put_u64_le(1);
            out.put_u16_le(key.len().try_into().unwrap());
            out.put_slice(&u32::try_from(value.len()).unwrap().to_le_bytes().repeat(2));
            out.put_slice(&[key, &value[..]].concat());
        }
        [&out[..], &[3], &[0; 8], BATCH_MAGIC].concat()
    };
    [batch(1), [batch(7), batch(8), batch(9)].concat()].map(|it| reseal_journal(&it)).into()
}

fn batch_point(number: u64) -> Bytes {
    let point = CommitPoint { number: CommitNumber(number), clock: Stamp(number) };
    BatchPoint { point, synced: CommitNumber(number - 1) }.encode(Secret::default())
}

fn reseal_journal(input: &[u8]) -> Vec<u8> {
    let (mut bytes, mut start) = (input.to_vec(), 0);
    for end in 0..=input.len() {
        let is_long_enough = end >= start + BATCH_HEAD_BYTES + BATCH_TAIL_BYTES;
        if is_long_enough && input[..end].ends_with(BATCH_MAGIC) {
            let tail = end - BATCH_TAIL_BYTES;
            let checksum = xxh3_64(&input[start + BATCH_HEAD_BYTES..tail]);
            bytes[tail + 1..][..8].copy_from_slice(&checksum.to_le_bytes());
            start = end;
        }
    }
    bytes
}

fn block(bytes: Bytes) -> bool {
    let Ok(Some(entries)) = read_block(&mut &bytes[..]) else { return false };
    assert!(entries.iter().all(|entry| !entry.values.is_empty()));
    assert_eq!(read_block(&mut &encode_block(&entries)[..]).unwrap(), Some(entries));
    true
}

fn encode_block(entries: &[BackupEntry]) -> Vec<u8> {
    let mut encoder = BlockEncoder::default();
    entries.iter().for_each(|entry| encoder.add(entry));
    encoder.take().unwrap()
}

/// A compressed block, and two that are too short to compress.
fn block_seeds() -> Vec<Vec<u8>> {
    let mut entry = BackupEntry::of_record(key(), &record_with_history(), Wall(0)).unwrap();
    let compressed = encode_block(&[entry.clone(), entry.clone()]);
    entry.values.truncate(1);
    entry.values[0].bytes = "v".into();
    let register = BackupEntry::register(0, b"r", 0, entry.values[0].clone()).unwrap();
    vec![compressed, encode_block(&[entry]), encode_block(&[register])]
}

/// The manifest holds the checksum of a data file, so only the length needs to be corrected.
fn reseal_block(input: &[u8]) -> Vec<u8> {
    let mut block = input.to_vec();
    if let Some(length) = input.len().checked_sub(BLOCK_HEADER_BYTES) {
        block[5..9].copy_from_slice(&u32::try_from(length).unwrap().to_le_bytes());
    }
    block
}

/// An accepted manifest can be described and written again.
fn backup_manifest(text: Bytes) -> bool {
    let parse = |text: &[u8]| manifest::parse::<Manifest>(text, "manifest");
    let Ok(parsed) = parse(&text) else { return false };
    assert!(parsed.all_warnings().ends_with(&parsed.warnings));
    assert!(parsed.files.iter().all(|file| file.bytes <= parsed.stored_bytes()));
    assert_eq!(parse(&manifest::encode(&parsed).unwrap()).unwrap(), parsed);
    true
}

fn manifest_seeds() -> Vec<Vec<u8>> {
    let released = include_bytes!("../../tests/fixtures/backup-1/manifest.json");
    let mut other: Manifest = manifest::parse(released, "manifest").unwrap();
    other.incomplete.minority = vec![0, 1, 2, 7, u16::MAX];
    other.incomplete.missing = (10..30).step_by(2).collect();
    other.warnings.push("warning".into());
    other.files.push(other.files[0].clone());
    other.files.iter_mut().for_each(|file| file.bytes = u64::MAX / 2);
    vec![released.to_vec(), manifest::encode(&other).unwrap()]
}

fn reseal_manifest(input: &[u8]) -> Vec<u8> {
    let body = input.splitn(3, |&byte| byte == b'\n').nth(2).unwrap_or_default();
    [manifest::header(body).as_bytes(), body].concat()
}

fn redis_request_seeds() -> Vec<Vec<u8>> {
    let skipped = format!("*2\r\n$4\r\nECHO\r\n$300\r\n{}\r\nPING\n", "x".repeat(300));
    let seeds = ["*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*0\r\n", "SET \"a\\x41\\n\" 'b c'\r\n", &skipped];
    seeds.map(Vec::from).into()
}

fn redis_requests(input: Bytes) -> bool {
    const SIZE_MAX: usize = 256;
    let whole = parse_all(&input, input.len().max(1), SIZE_MAX);
    assert_eq!(parse_all(&input, 1, SIZE_MAX), whole);
    whole.1.is_none()
}

/// A type byte, and a stored value.
fn collection_seeds() -> Vec<Vec<u8>> {
    [
        "\x01\x01a\x00\x01b\x02xy",
        "\x02\x00\x01a\x02ab",
        "\x03\x01b\x01a\x01b",
        "\x04\x01a\x08@1234567",
    ]
    .map(Vec::from)
    .into()
}

fn collection(input: Bytes) -> bool {
    input.first().is_some_and(|&kind| check_stored(kind, input.slice(1..)))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rand::rngs::ChaCha8Rng;
    use rand::{Rng as _, SeedableRng as _};

    use super::TARGETS;

    const MUTATIONS: usize = 1_000;

    #[test]
    fn every_target_holds_on_its_seeds_and_on_mutations_of_them() {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        for target in TARGETS {
            let mut accepted = 0;
            for mut input in target.seeds().into_iter().cycle().take(MUTATIONS) {
                let at = random.next_u32() as usize % input.len();
                let [kind, byte, ..] = random.next_u32().to_le_bytes();
                match kind % 4 {
                    0 => input.truncate(at),
                    1 => input.insert(at, byte),
                    _ => input[at] ^= 1 << (byte % 8),
                }
                accepted += usize::from(target.run(&input));
            }
            assert!((1..MUTATIONS).contains(&accepted), "{}: {accepted} accepted", target.name);
        }
    }

    #[test]
    fn every_target_has_a_binary() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz");
        let manifest = std::fs::read_to_string(directory.join("Cargo.toml")).unwrap();
        for target in TARGETS {
            let path = format!("fuzz_targets/{}.rs", target.name);
            assert!(manifest.contains(&path) && directory.join(&path).exists(), "{path}");
        }
    }
}
