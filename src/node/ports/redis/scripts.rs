//! The scripts that this node knows by their SHA-1. Clients send a script again after NOSCRIPT, so the
//! cache is local to the node and may forget.

use std::collections::{BTreeMap, HashMap};
use std::sync::Mutex;

use bytes::Bytes;
use coterie_base::sync::lock;
use coterie_redis::script::Held;
use coterie_redis::{Error, script};

/// Beyond this, the least recently used scripts of SCRIPT LOAD are dropped.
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
    /// Each with its place in `names`.
    sources: HashMap<Bytes, (Bytes, u64)>,
    /// The least recently used first.
    names: BTreeMap<u64, Bytes>,
    held: Held,
}

impl Scripts {
    pub(super) fn source(&self, name: &[u8]) -> Option<Bytes> {
        let name = name.to_ascii_lowercase();
        let find = |cache| lock::<Cache>(cache).get(&name);
        find(&self.loaded).or_else(|| find(&self.evaluated))
    }

    /// Keeps a script of SCRIPT LOAD if it compiles, and returns its name.
    pub(super) fn load(&self, source: &Bytes) -> Result<Bytes, Error> {
        let (name, _) = self.check(source)?;
        lock(&self.loaded).insert(name.clone(), source, LOADED_BYTES_MAX);
        Ok(name)
    }

    /// Keeps a script of EVAL if it compiles.
    pub(super) fn note(&self, source: &Bytes) -> Result<(), Error> {
        if let (name, true) = self.check(source)? {
            lock(&self.evaluated).insert(name, source, EVALUATED_BYTES_MAX);
        }
        Ok(())
    }

    /// Returns the name of a script, and whether it is new. A new one must compile.
    fn check(&self, source: &Bytes) -> Result<(Bytes, bool), Error> {
        let name = Bytes::from(script::sha1_hex(source));
        let is_new = self.source(&name).is_none();
        if is_new {
            script::check(source.clone())?;
        }
        Ok((name, is_new))
    }

    pub(super) fn flush(&self) {
        *lock(&self.loaded) = Cache::default();
        *lock(&self.evaluated) = Cache::default();
    }
}

impl Cache {
    fn get(&mut self, name: &[u8]) -> Option<Bytes> {
        let next = self.next_place();
        let (source, place) = self.sources.get_mut(name)?;
        let name = self.names.remove(&std::mem::replace(place, next))?;
        self.names.insert(next, name);
        Some(source.clone())
    }

    fn next_place(&self) -> u64 {
        self.names.last_key_value().map_or(0, |it| it.0 + 1)
    }

    fn insert(&mut self, name: Bytes, source: &[u8], bytes_max: usize) {
        if self.get(&name).is_some() {
            return;
        }
        let (place, Self { sources, names, held }) = (self.next_place(), self);
        sources.insert(name.clone(), (Bytes::copy_from_slice(source), place));
        names.insert(place, name);
        held.set(held.bytes() + ENTRY_BYTES + source.len());
        while held.bytes() > bytes_max
            && let Some((oldest, _)) = names.pop_first().and_then(|it| sources.remove(&it.1))
        {
            held.set(held.bytes() - ENTRY_BYTES - oldest.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_of_new_scripts_displaces_only_those_that_are_neither_loaded_nor_used() {
        script::TEST_WAIT.set(Some(std::time::Duration::from_secs(600)));
        let scripts = Scripts::default();
        let source = |number| Bytes::from(format!("return {number} --{}", "x".repeat(64 << 10)));
        scripts.note(&source(0)).unwrap();
        scripts.load(&source(0)).unwrap();
        for number in 1..=20 {
            [2, number].into_iter().for_each(|it| scripts.note(&source(it)).unwrap());
            assert!(scripts.source(script::sha1_hex(&source(2)).as_bytes()).is_some());
        }
        let is_known =
            |number| scripts.source(script::sha1_hex(&source(number)).as_bytes()).is_some();
        assert_eq!([0, 1, 20].map(is_known), [true, false, true]);
    }
}
