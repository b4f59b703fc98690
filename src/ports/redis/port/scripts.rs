//! The scripts that this node knows by their SHA-1. Clients send a script again after NOSCRIPT, so the
//! cache is local to the node and may forget.

use std::collections::{HashMap, VecDeque};
use std::sync::Mutex;

use bytes::Bytes;

use crate::base::sync::lock;
use crate::ports::redis::reply::Error;
use crate::ports::redis::script;

/// Beyond this, the oldest scripts are dropped.
const BYTES_MAX: usize = 8 << 20;
/// What a script takes besides its source.
const ENTRY_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct Scripts(Mutex<Cache>);

#[derive(Default)]
struct Cache {
    sources: HashMap<Bytes, Bytes>,
    /// Oldest first.
    names: VecDeque<Bytes>,
    bytes: usize,
}

impl Scripts {
    pub(super) fn source(&self, name: &[u8]) -> Option<Bytes> {
        lock(&self.0).sources.get(&name.to_ascii_lowercase()[..]).cloned()
    }

    /// Keeps a script if it compiles, and returns its name.
    pub(super) fn load(&self, source: &Bytes) -> Result<Bytes, Error> {
        let name = Bytes::from(script::sha1_hex(source));
        if self.source(&name).is_none() {
            script::check(source.clone())?;
            let Cache { sources, names, bytes } = &mut *lock(&self.0);
            if sources.insert(name.clone(), Bytes::copy_from_slice(source)).is_none() {
                names.push_back(name.clone());
                *bytes += ENTRY_BYTES + source.len();
            }
            while *bytes > BYTES_MAX
                && let Some(oldest) = names.pop_front().and_then(|name| sources.remove(&name))
            {
                *bytes -= ENTRY_BYTES + oldest.len();
            }
        }
        Ok(name)
    }

    pub(super) fn flush(&self) {
        *lock(&self.0) = Cache::default();
    }
}
