//! The rules for channel names, which the port and scripts share.
//!
//! Redis Sentinel announces failovers on channels, and its clients follow them. The port answers as a Sentinel too, so
//! applications must not publish there.

use super::reply::Error;

/// Matching takes at most the product of the lengths of a pattern and a channel.
const NAME_BYTES_MAX: usize = 4 << 10;
/// Sentinel's channels have short names.
const SENTINEL_BYTES_MAX: usize = 64;

/// Fails unless messages may be published to this channel.
pub fn check_channel(name: &[u8]) -> Result<(), Error> {
    if is_sentinel_event(name) {
        return Err(Error::refusal("this channel is reserved for Sentinel").unchanged());
    }
    check_name(name)
}

pub fn check_name(name: &[u8]) -> Result<(), Error> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Error::refusal(format!("a channel is limited to {NAME_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// Sentinel's events start with a sign. The others are what its clients subscribe to.
pub fn is_sentinel_channel(name: &[u8]) -> bool {
    let starts = ["+", "-", "[-+]", "[+-]", "switch-master", "__sentinel__:", "__Booksleeve_"];
    name.len() <= SENTINEL_BYTES_MAX
        && (name == b"*" || starts.iter().any(|it| name.starts_with(it.as_bytes())))
}

/// Whether nothing may be published under this name. Names such as `+15550100` are an application's.
pub fn is_sentinel_event(name: &[u8]) -> bool {
    let is_words = name.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'+' | b'-'));
    is_sentinel_channel(name) && (is_words || name.starts_with(b"__"))
}
