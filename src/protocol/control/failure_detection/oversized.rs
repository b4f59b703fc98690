//! Splits the gossip messages of older builds, which can be larger than those that this build sends.
//!
//! foca has one size limit for both directions.
//!
//! ```text
//!   message = header ‖ count (2 bytes) ‖ member...
//! ```

use bytes::{Buf as _, BufMut as _};
use foca::{Codec as _, Header, Member, Message, PostcardCodec};

use crate::protocol::control::wire::gossip_id::GossipId;

/// The message with the members that fit into `bytes_max`, and a gossip message with the others.
/// `None` if it is malformed.
pub(super) fn split(message: &[u8], bytes_max: usize) -> Option<[Vec<u8>; 2]> {
    let mut rest = message;
    let header: Header<GossipId> = PostcardCodec.decode_header(&mut rest).ok()?;
    let count_at = message.len() - rest.len();
    let count = rest.try_get_u16().ok()?;
    let mut kept = 0;
    while kept < count {
        let mut after = rest;
        let _: Member<GossipId> = PostcardCodec.decode_member(&mut after).ok()?;
        if message.len() - after.len() > bytes_max {
            break;
        }
        rest = after;
        kept += 1;
    }
    let mut first = message[..message.len() - rest.len()].to_vec();
    (&mut first[count_at..]).put_u16(kept);

    let mut second = Vec::new();
    PostcardCodec
        .encode_header(&Header { message: Message::Gossip, ..header }, &mut second)
        .ok()?;
    second.put_u16(count - kept);
    second.put_slice(rest);
    Some([first, second])
}
