//! The frames of a broadcast. They travel as control messages.

use bytes::{BufMut as _, Bytes};
use coterie_base::{Boot, Mono, NodeId};

use super::causal::{CallId, Cause};
use crate::codec::{DecodeError, Reader, Write as _};

/// The first byte of a frame. Messages of the control core start with their format version.
pub const TAG: u8 = 90;

/// What every node is asked to do with the arguments of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// [`publish`](super::publish) has its arguments.
    Publish = 0,
    CountSubscribers = 1,
    ListChannels = 2,
    ListPatterns = 3,
    /// Loads a script. Without one, forgets all.
    Script = 4,
    CountShardSubscribers = 5,
    ListShardChannels = 6,
}

/// By number.
const VERBS: [Verb; 7] = [
    Verb::Publish,
    Verb::CountSubscribers,
    Verb::ListChannels,
    Verb::ListPatterns,
    Verb::Script,
    Verb::CountShardSubscribers,
    Verb::ListShardChannels,
];

/// One node's answer: counts, with names unless they follow the order of the arguments.
pub type Counts = Vec<(Bytes, usize)>;

/// An answer repeats the header of its call or probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub(super) caller: NodeId,
    pub(super) callee: NodeId,
    pub(super) boot: Boot,
    /// The total weight of the caller's calls, this one included. It also identifies the call.
    pub(super) position: u64,
    /// How many of those calls have published.
    pub(super) published: u64,
    pub(super) sent: Mono,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Body {
    /// Only a publish call has causes.
    Call(Verb, Vec<Bytes>, Vec<Cause>),
    Answer(Counts),
    Probe,
    ProbeAnswer,
}

pub fn encode(header: Header, body: &Body) -> Bytes {
    let Header { caller, callee, boot, position, published, sent } = header;
    let mut out = vec![TAG];
    out.put_u128_le(caller.0);
    out.put_u128_le(callee.0);
    [boot.0, position, published, sent.0].into_iter().for_each(|number| out.varint(number));
    match body {
        Body::Call(verb, args, causes) => {
            out.extend([0, *verb as u8]);
            out.varint(args.len() as u64);
            args.iter().for_each(|arg| out.bytes(arg));
            // The causes fill the rest of the frame.
            for Cause { call, age_micros } in causes {
                out.put_u64_le(call.boot.0);
                out.varint(call.published);
                out.varint(*age_micros);
            }
        }
        Body::Answer(counts) => {
            out.push(1);
            out.varint(counts.len() as u64);
            for (name, count) in counts {
                out.bytes(name);
                out.varint(*count as u64);
            }
        }
        Body::Probe => out.push(2),
        Body::ProbeAnswer => out.push(3),
    }
    out.into()
}

pub(super) fn decode(frame: Bytes) -> Result<(Header, Body), DecodeError> {
    let (mut r, malformed) = (Reader::new(frame), DecodeError::Malformed("broadcast"));
    let (tag, caller, callee) = (r.u8()?, NodeId(r.u128()?), NodeId(r.u128()?));
    let (boot, position, published) = (Boot(r.varint()?), r.varint()?, r.varint()?);
    let header = Header { caller, callee, boot, position, published, sent: Mono(r.varint()?) };
    let body = match (tag, r.u8()?) {
        (TAG, 0) => {
            let verb = *VERBS.get(usize::from(r.u8()?)).ok_or(malformed)?;
            let args = (0..r.count(1)?).map(|_| r.bytes()).collect::<Result<_, _>>()?;
            let mut causes = Vec::new();
            while verb == Verb::Publish && !r.is_at_end() {
                let call = CallId { boot: Boot(r.u64()?), published: r.varint()? };
                causes.push(Cause { call, age_micros: r.varint()? });
            }
            Body::Call(verb, args, causes)
        }
        (TAG, 1) => {
            let mut counts = Counts::new();
            for _ in 0..r.count(2)? {
                counts.push((r.bytes()?, usize::try_from(r.varint()?).map_err(|_| malformed)?));
            }
            Body::Answer(counts)
        }
        (TAG, 2) => Body::Probe,
        (TAG, 3) => Body::ProbeAnswer,
        _ => return Err(malformed),
    };
    r.end().map(|()| (header, body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::assert_same_bytes;

    #[test]
    fn frames_are_encoded_as_in_bd75b339() {
        let (caller, callee, boot) = (NodeId(1), NodeId(2), Boot(300));
        let header = Header { caller, callee, boot, position: 400, published: 5, sent: Mono(600) };
        let cause = Cause { call: CallId { boot: Boot(7), published: 800 }, age_micros: 900 };
        let calls = [
            (Verb::Publish, vec![cause]),
            (Verb::CountSubscribers, vec![]),
            (Verb::ListChannels, vec![]),
            (Verb::ListPatterns, vec![]),
            (Verb::Script, vec![]),
            (Verb::CountShardSubscribers, vec![]),
            (Verb::ListShardChannels, vec![]),
        ];
        let calls = calls.map(|(verb, causes)| Body::Call(verb, vec!["news".into()], causes));
        let others = [Body::Answer(vec![("news".into(), 200)]), Body::Probe, Body::ProbeAnswer];
        assert_same_bytes(
            include_str!("../../../tests/fixtures/bd75b339/wire/broadcasts.hex"),
            &calls.into_iter().chain(others).map(|body| (header, body)).collect::<Vec<_>>(),
            |(header, body)| encode(*header, body),
            |bytes| decode(bytes).unwrap(),
        );
    }
}
