//! Golden bytes of the frames on streams between nodes, as release 22ef933 encoded them.

use bytes::{BufMut as _, Bytes, BytesMut};
use coterie_protocol::wire::assert_same_bytes;

use super::frame::{self, Decoder, Frame};

fn encode(frames: &[Frame]) -> Bytes {
    let mut out = BytesMut::new();
    for frame in frames {
        match frame {
            Frame::Hello(hello) => frame::encode_hello(&mut out, hello),
            Frame::Reject(reason) if out.is_empty() => {
                frame::encode_first_reject(&mut out, str::from_utf8(reason).unwrap());
            }
            Frame::Reject(reason) => {
                frame::encode_reject(&mut out, str::from_utf8(reason).unwrap());
            }
            Frame::Message(message) => {
                frame::encode_message(&mut out, |out| out.put_slice(message)).unwrap();
            }
            Frame::Ping => frame::encode_ping(&mut out),
            Frame::Busy(micros) => frame::encode_busy(&mut out, *micros),
        }
    }
    out.freeze()
}

fn decode(stream: Bytes) -> Vec<Frame> {
    let (mut decoder, mut read) = (Decoder::default(), BytesMut::from(stream));
    decoder.trust();
    let frames = std::iter::from_fn(|| decoder.next(&mut read).unwrap()).collect();
    assert!(read.is_empty(), "{} bytes are left", read.len());
    frames
}

#[test]
fn frames_are_encoded_as_in_22ef933() {
    let reject = Frame::Reject("reason".into());
    let accepted = [
        Frame::Hello("hello".into()),
        Frame::Message("message".into()),
        Frame::Ping,
        reject.clone(),
    ];
    assert_same_bytes(
        include_str!("../../../tests/fixtures/22ef933/wire/frames.hex"),
        &[accepted.to_vec(), vec![reject]],
        |frames| encode(frames),
        decode,
    );
}

/// A message in three chunks is too large to store, so the fixture holds the hash of its stream.
#[test]
fn a_chunked_message_is_encoded_as_in_22ef933() {
    let message: Bytes = (0..=250).cycle().take(5 << 19).collect();
    let frames = [Frame::Hello("hello".into()), Frame::Message(message)];
    let stream = encode(&frames);
    assert_same_bytes(
        include_str!("../../../tests/fixtures/22ef933/wire/chunked-frames-xxh3.hex"),
        &[xxhash_rust::xxh3::xxh3_128(&stream)],
        |hash| Bytes::copy_from_slice(&hash.to_be_bytes()),
        |bytes| u128::from_be_bytes(bytes[..].try_into().unwrap()),
    );
    assert!(decode(stream) == frames);
}
