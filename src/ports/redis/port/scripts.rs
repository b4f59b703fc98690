//! The scripts that this node knows by their SHA-1. Clients send a script again after NOSCRIPT, so the
//! cache is local to the node and may forget.

use std::collections::{HashMap, VecDeque};
use std::sync::Mutex;

use bytes::Bytes;

use crate::base::sync::lock;
use crate::ports::redis::reply::Error;
use crate::ports::redis::script;

/// Beyond this, the oldest scripts of SCRIPT LOAD are dropped.
const LOADED_BYTES_MAX: usize = 8 << 20;
/// The same for EVAL. Clients that put their arguments into the source send a new script each time.
const EVALUATED_BYTES_MAX: usize = 1 << 20;
/// What a script takes besides its source.
const ENTRY_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct Scripts {
    loaded: Mutex<Cache>,
    evaluated: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    sources: HashMap<Bytes, Bytes>,
    /// Oldest first.
    names: VecDeque<Bytes>,
    bytes: usize,
}

impl Scripts {
    pub(super) fn source(&self, name: &[u8]) -> Option<Bytes> {
        let name = name.to_ascii_lowercase();
        let find = |cache| lock::<Cache>(cache).sources.get(&name[..]).cloned();
        find(&self.loaded).or_else(|| find(&self.evaluated))
    }

    /// Keeps a script of SCRIPT LOAD if it compiles, and returns its name.
    pub(super) fn load(&self, source: &Bytes) -> Result<Bytes, Error> {
        let name = Bytes::from(script::sha1_hex(source));
        if self.source(&name).is_none() {
            script::check(source.clone())?;
        }
        lock(&self.loaded).insert(name.clone(), source, LOADED_BYTES_MAX);
        Ok(name)
    }

    /// Keeps a script of EVAL if it compiles.
    pub(super) fn note(&self, source: &Bytes) -> Result<(), Error> {
        let name = Bytes::from(script::sha1_hex(source));
        if self.source(&name).is_none() {
            script::check(source.clone())?;
            lock(&self.evaluated).insert(name, source, EVALUATED_BYTES_MAX);
        }
        Ok(())
    }

    pub(super) fn flush(&self) {
        *lock(&self.loaded) = Cache::default();
        *lock(&self.evaluated) = Cache::default();
    }
}

impl Cache {
    fn insert(&mut self, name: Bytes, source: &[u8], bytes_max: usize) {
        let Self { sources, names, bytes } = self;
        if sources.insert(name.clone(), Bytes::copy_from_slice(source)).is_none() {
            names.push_back(name);
            *bytes += ENTRY_BYTES + source.len();
        }
        while *bytes > bytes_max
            && let Some(oldest) = names.pop_front().and_then(|name| sources.remove(&name))
        {
            *bytes -= ENTRY_BYTES + oldest.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_of_new_scripts_displaces_only_those_that_were_not_loaded() {
        script::TEST_WAIT.set(Some(std::time::Duration::from_secs(600)));
        let scripts = Scripts::default();
        let source = |number| Bytes::from(format!("return {number} --{}", "x".repeat(64 << 10)));
        scripts.note(&source(0)).unwrap();
        scripts.load(&source(0)).unwrap();
        (1..=20).for_each(|number| scripts.note(&source(number)).unwrap());
        let is_known =
            |number| scripts.source(script::sha1_hex(&source(number)).as_bytes()).is_some();
        assert_eq!([0, 1, 20].map(is_known), [true, false, true]);
    }
}
