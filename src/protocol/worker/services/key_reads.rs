//! Reads the records of a list of keys as one page, for background work.
//!
//! Their sizes are not known in advance. The first record is therefore read alone, and the others in
//! waves that fit the page if they are no larger.

use bytes::Bytes;

use crate::step::{Page, ReadFailed, Space};
use crate::worker::continuation::Reading;

/// Concurrent reads of one list: enough to hide a network disk's latency, and few beside requests.
const WAVE_MAX: usize = 8;

#[derive(Debug)]
pub struct KeyReads {
    pub space: Space,
    /// Who gets the page.
    reading: Reading,
    /// Each store key, with its record once that is read. An absent record is empty.
    entries: Vec<(Bytes, Bytes)>,
    issued: usize,
    pending: usize,
    has_failed: bool,
    bytes_left: usize,
    largest: usize,
    bytes_max: usize,
}

impl KeyReads {
    pub fn new(
        space: Space,
        keys: impl Iterator<Item = Bytes>,
        bytes_max: usize,
        reading: Reading,
    ) -> Self {
        Self {
            space,
            reading,
            entries: keys.map(|key| (key, Bytes::new())).collect(),
            issued: 0,
            pending: 0,
            has_failed: false,
            bytes_left: bytes_max,
            largest: 0,
            bytes_max,
        }
    }

    /// The index and the store key of each read to issue now.
    pub fn next_wave(&mut self) -> Vec<(usize, Bytes)> {
        if self.pending > 0 || self.has_failed {
            return Vec::new();
        }
        let fitting = self.bytes_left.checked_div(self.largest).unwrap_or(1).min(WAVE_MAX);
        let wave = self.entries.iter().enumerate().skip(self.issued).take(fitting);
        let wave: Vec<_> = wave.map(|(at, (key, _))| (at, key.clone())).collect();
        (self.issued, self.pending) = (self.issued + wave.len(), wave.len());
        wave
    }

    pub fn key(&self, at: usize) -> &Bytes {
        &self.entries[at].0
    }

    pub fn on_read(&mut self, at: usize, result: Result<Option<Bytes>, ReadFailed>) {
        self.pending -= 1;
        self.has_failed |= result.is_err();
        let (key, stored) = &mut self.entries[at];
        *stored = result.ok().flatten().unwrap_or_default();
        let bytes = key.len() + self.space.weight(stored);
        self.largest = self.largest.max(bytes);
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
    }

    pub fn is_waiting(&self) -> bool {
        self.pending > 0
    }

    /// The first entries that fit the page, and at least one.
    pub fn finish(mut self) -> (Reading, Result<Page, ReadFailed>) {
        let mut bytes = 0;
        let fitting = self.entries[..self.issued].iter().take_while(|(key, stored)| {
            bytes += key.len() + self.space.weight(stored);
            bytes <= self.bytes_max
        });
        let count = fitting.count().max(1);
        let done = count >= self.entries.len();
        self.entries.truncate(count);
        let page = Page { entries: self.entries, done };
        (self.reading, if self.has_failed { Err(ReadFailed) } else { Ok(page) })
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::{Key, Partition};

    use super::*;
    use crate::worker::continuation::RecordId;
    use crate::worker::services::Context;

    /// Returns the sizes of the waves, and the length of the page and whether it has every key.
    fn read(sizes: &[usize]) -> (Vec<usize>, usize, bool) {
        let keys = sizes.iter().map(|_| Bytes::from_static(b"k"));
        let (mut reads, mut waves) =
            (KeyReads::new(Space::Records, keys, 1_000, Reading::ChangeLog), Vec::new());
        while let wave @ [_, ..] = &reads.next_wave()[..] {
            waves.push(wave.len());
            wave.iter()
                .for_each(|(at, _)| reads.on_read(*at, Ok(Some(vec![0; sizes[*at]].into()))));
        }
        let page = reads.finish().1.unwrap();
        (waves, page.entries.len(), page.done)
    }

    #[test]
    fn a_page_stays_within_its_bytes_and_little_more_is_read() {
        assert_eq!(read(&[9; 20]), (vec![1, 8, 8, 3], 20, true));
        assert_eq!(read(&[299; 20]), (vec![1, 2], 3, false));
        assert_eq!(read(&[5_000; 20]), (vec![1], 1, false));
        assert_eq!(read(&[9, 9, 5_000, 9]), (vec![1, 3], 2, false));
    }

    #[test]
    fn reading_a_record_that_is_being_changed_drops_its_cached_copy() {
        let Context { mut store, mut env, .. } = Context::for_test(3);
        let keys = [Key::new("at rest").unwrap(), Key::new("changing").unwrap()];
        let ids = keys.clone().map(|key| RecordId::own(Partition(0), &key));
        for id in &ids {
            store.cache.keep_committed(id, &"old".into());
        }
        store.load(&ids[1], None, None);
        store.read_keys((Space::Records, Partition(0)), &keys, 1_000, Reading::ChangeLog, &mut env);
        assert!(store.on_listed_read((1, 0), Ok(Some("old".into())), &mut env).is_none());
        assert!(store.on_listed_read((1, 1), Ok(Some("new".into())), &mut env).is_some());
        assert_eq!(ids.map(|id| store.cache.get(&id)), [Some("old".into()), None]);
    }
}
