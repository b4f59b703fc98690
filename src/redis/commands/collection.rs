//! A collection in its stored form, cut into pages.
//!
//! An *item* is an element, or a name with its value. A lookup walks one page, and a change rewrites
//! only the pages that it touches. Only the framing is validated: the order of names is checked where
//! a value enters the store.

use std::ops::Range;

use bytes::Bytes;
use coterie_protocol::codec::Write as _;
use coterie_protocol::model::register::element_bytes;

use crate::reply::{Error, ErrorKind};

/// Balances the walk within a page against the renumbering of all pages after a change.
const PAGE_BYTES: usize = 512;
const DAMAGED: Error = Error::of(ErrorKind::Refused, "the stored value is damaged");

/// Replaces the items in a range by these elements.
pub(super) type Edit<'a> = (Range<usize>, &'a [Bytes]);

#[derive(Clone, Debug)]
pub struct Collection {
    has_pairs: bool,
    pages: Vec<Page>,
}

/// At least one item, and only whole ones.
#[derive(Clone, Debug, Default)]
struct Page {
    indexes: Range<usize>,
    /// Where it starts in the stored form.
    offset: usize,
    bytes: Bytes,
}

impl Collection {
    pub(super) const fn new(has_pairs: bool) -> Self {
        Self { has_pairs, pages: Vec::new() }
    }

    pub(super) fn decode(has_pairs: bool, stored: &Bytes) -> Result<Self, Error> {
        let mut all = Self::new(has_pairs);
        all.append(stored, |page| stored.slice_ref(page));
        if all.is_empty() || all.size() < stored.len() { Err(DAMAGED) } else { Ok(all) }
    }

    pub fn encode(&self) -> Bytes {
        let mut stored = Vec::with_capacity(self.size());
        self.pages.iter().for_each(|page| stored.extend_from_slice(&page.bytes));
        stored.into()
    }

    pub fn len(&self) -> usize {
        self.pages.last().map_or(0, |page| page.indexes.end)
    }

    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// The length of the stored form.
    pub fn size(&self) -> usize {
        self.pages.last().map_or(0, |page| page.offset + page.bytes.len())
    }

    /// One page is cheap to decode. Only decoding merges the pages that removals have shrunk, so a collection whose
    /// pages average less than a quarter of `PAGE_BYTES` is not cached either.
    pub(super) fn is_worth_caching(&self) -> bool {
        (2..=4 * self.size() / PAGE_BYTES).contains(&self.pages.len())
    }

    /// The names and values in stored order. In a set or a list, the values are empty.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.pages.iter().flat_map(|page| items(&page.bytes, self.has_pairs))
    }

    /// The items from this index on. They share the memory of their pages.
    pub(super) fn starting_at(&self, index: usize) -> impl Iterator<Item = (Bytes, Bytes)> {
        self.pages_from(index).iter().flat_map(move |Page { indexes, bytes, .. }| {
            let wanted = items(bytes, self.has_pairs).skip(index.saturating_sub(indexes.start));
            wanted.map(move |(name, value)| (bytes.slice_ref(name), bytes.slice_ref(value)))
        })
    }

    pub fn get(&self, name: &[u8]) -> Option<Bytes> {
        let bytes = &self.page_of(name)?.bytes;
        let (_, value) = items(bytes, self.has_pairs).find(|item| item.0 == name)?;
        Some(bytes.slice_ref(value))
    }

    /// The range of the item with this name, or the empty range at which it belongs.
    pub fn find(&self, name: &[u8]) -> Range<usize> {
        let Some(Page { indexes, bytes, .. }) = self.page_of(name) else { return 0..0 };
        let next =
            indexes.clone().zip(items(bytes, self.has_pairs)).find(|(_, item)| item.0 >= name);
        next.map_or(indexes.end..indexes.end, |(at, item)| at..at + usize::from(item.0 == name))
    }

    /// Applies ascending, disjoint edits. If it would grow, `check` may first refuse the new size.
    pub(super) fn edit(
        &mut self,
        edits: &[Edit<'_>],
        check: impl FnOnce(usize) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if !edits.is_sorted_by(|a, b| a.0.end <= b.0.start) {
            return Err(DAMAGED);
        }
        let spans: Vec<_> = edits
            .iter()
            .map(|(at, new)| (self.offset(at.start)..self.offset(at.end), *new))
            .collect();
        let added: usize = spans.iter().flat_map(|it| it.1).map(|it| element_bytes(it)).sum();
        let (size, removed) = (self.size(), spans.iter().map(|it| it.0.len()).sum::<usize>());
        if added > removed {
            check(size + added - removed)?;
        }
        let old =
            if self.is_empty() { vec![Page::default()] } else { std::mem::take(&mut self.pages) };
        self.pages.reserve(old.len() + 1);
        // The old bytes before `done` have been copied or removed.
        let (mut spans, mut done) = (spans.into_iter().peekable(), 0);
        for Page { indexes, offset, bytes } in old {
            let end = offset + bytes.len();
            // The last page also takes the insertions at the very end, which start after all of its bytes.
            let is_here = |span: &Range<usize>| span.start < end || end == size;
            if done <= offset && !spans.peek().is_some_and(|it| is_here(&it.0)) {
                self.push(bytes, indexes.len());
                continue;
            }
            let mut rewritten: Vec<u8> = Vec::with_capacity(2 * PAGE_BYTES);
            done = offset.max(done);
            while let Some((span, new)) = spans.next_if(|it| is_here(&it.0)) {
                rewritten.extend_from_slice(&bytes[done - offset..span.start - offset]);
                new.iter().for_each(|element| rewritten.bytes(element));
                done = span.end;
            }
            rewritten.extend_from_slice(&bytes[end.min(done) - offset..]);
            // As a slice, a small page could keep a large buffer alive.
            self.append(&rewritten, Bytes::copy_from_slice);
        }
        Ok(())
    }

    /// Cuts stored items into pages. It stops early if they are malformed.
    fn append(&mut self, mut stored: &[u8], to_page: impl Fn(&[u8]) -> Bytes) {
        let (mut rest, mut count) = (stored, 0);
        while take_item(&mut rest, self.has_pairs).is_some() {
            count += 1;
            let taken = stored.len() - rest.len();
            // A page ends only where the rest fills a page too, so that no small page is left over.
            if rest.is_empty() || taken.min(rest.len()) >= PAGE_BYTES {
                self.push(to_page(&stored[..taken]), count);
                (stored, count) = (rest, 0);
            }
        }
    }

    fn push(&mut self, bytes: Bytes, count: usize) {
        let (first, offset) = (self.len(), self.size());
        self.pages.push(Page { indexes: first..first + count, offset, bytes });
    }

    /// Where the item with this index starts in the stored form.
    fn offset(&self, index: usize) -> usize {
        let Some(page) = self.pages_from(index).first() else { return self.size() };
        let mut rest = &page.bytes[..];
        for _ in page.indexes.start..index {
            take_item(&mut rest, self.has_pairs);
        }
        page.offset + page.bytes.len() - rest.len()
    }

    fn pages_from(&self, index: usize) -> &[Page] {
        &self.pages[self.pages.partition_point(|page| page.indexes.end <= index)..]
    }

    /// The last page that does not start after this name.
    fn page_of(&self, name: &[u8]) -> Option<&Page> {
        let end =
            self.pages.partition_point(|page| take_element(&mut &page.bytes[..]) <= Some(name));
        self.pages[..end].last()
    }
}

fn items(mut page: &[u8], has_pairs: bool) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || take_item(&mut page, has_pairs))
}

#[inline]
fn take_item<'a>(rest: &mut &'a [u8], has_pairs: bool) -> Option<(&'a [u8], &'a [u8])> {
    Some((take_element(rest)?, if has_pairs { take_element(rest)? } else { &[][..] }))
}

/// The codec's reader would update a reference count for every element.
#[inline]
fn take_element<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut length = 0;
    for shift in [0, 7, 14, 21, 28] {
        let byte = *rest.split_off_first()?;
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return rest.split_off(..length);
        }
    }
    None
}
