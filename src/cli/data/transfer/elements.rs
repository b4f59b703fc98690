//! Builds the stored form of a collection. It allocates nothing for each element, and stops at the
//! first one that makes the value too large.
//!
//! A *collection* is a Redis hash, set, sorted set or list. Its stored form is its elements in a row, each after its
//! length. A *name* is a hash's field or a set's member. All but a list are sorted by name.

use coterie_protocol::codec::Write as _;
use coterie_protocol::model::register::{Kind, Score, element_bytes};

use super::record::{LineError, check_value_size, excerpt};

/// The elements of a hash are its fields and values in turn, and those of a sorted set its members
/// and their scores as text.
///
/// # Errors
/// The first error among the elements. Also if the collection is empty or too large, or has a name
/// twice, a name without a value or an invalid score.
pub fn stored_collection(
    kind: Kind,
    elements: impl IntoIterator<Item = Result<impl AsRef<[u8]>, LineError>>,
) -> Result<Vec<u8>, LineError> {
    let (mut stored, mut is_name) = (Vec::new(), true);
    for element in elements {
        let (element, score) = (element?, kind == Kind::SortedSet && !is_name);
        let score = score.then(|| parse_score(element.as_ref())).transpose()?.map(Score::encode);
        let element = score.as_deref().unwrap_or(element.as_ref());
        check_value_size(stored.len() + element_bytes(element))?;
        stored.bytes(element);
        is_name ^= kind.has_pairs();
    }
    match kind {
        _ if stored.is_empty() => Err(LineError(format!("a {} cannot be empty", kind.name()))),
        _ if !is_name => Err(LineError(format!("the {} ends with a name", kind.name()))),
        Kind::String | Kind::List => Ok(stored),
        Kind::Hash | Kind::Set | Kind::SortedSet => sorted(kind, &stored),
    }
}

fn parse_score(text: &[u8]) -> Result<Score, LineError> {
    Score::parse(text).ok_or_else(|| LineError(format!("{} is not a valid score", excerpt(text))))
}

/// Orders the entries by name. A set drops repeated members.
fn sorted(kind: Kind, stored: &[u8]) -> Result<Vec<u8>, LineError> {
    let name = |start: &u32| split(&stored[*start as usize..]).0;
    let entry = |start: u32| {
        let all = &stored[start as usize..];
        let rest = if kind.has_pairs() { split(split(all).1).1 } else { split(all).1 };
        &all[..all.len() - rest.len()]
    };
    let next = |&start: &u32| {
        let end = start as usize + entry(start).len();
        u32::try_from(end).ok().filter(|_| end < stored.len())
    };
    let mut starts: Vec<u32> = std::iter::successors(Some(0), next).collect();
    let count = starts.len();
    starts.sort_unstable_by_key(name);
    starts.dedup_by_key(|start| name(start));
    match kind {
        Kind::Hash if starts.len() < count => Err(LineError::new("the hash has a field twice")),
        Kind::SortedSet if starts.len() < count => {
            Err(LineError::new("the zset has a member twice"))
        }
        _ => Ok(starts.into_iter().flat_map(entry).copied().collect()),
    }
}

/// The first of some stored elements, and the others.
fn split(mut stored: &[u8]) -> (&[u8], &[u8]) {
    let length = prost::decode_length_delimiter(&mut stored).expect("a length was written here");
    stored.split_at(length)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_node_reads_the_sorted_entries(pairs in vec(("[ab]{0,3}|a{200}", "x{0,200}"), 1..8)) {
            let decoded = |kind: Kind, elements: Vec<&String>| {
                let stored = stored_collection(kind, elements.into_iter().map(Ok)).ok()?;
                Some(kind.decode(stored.into()).unwrap())
            };
            let model: BTreeMap<_, _> = pairs.iter().cloned().collect();
            let set = decoded(Kind::Set, pairs.iter().map(|it| &it.0).collect());
            prop_assert!(set.unwrap().iter().eq(model.keys()));
            let hash = decoded(Kind::Hash, pairs.iter().flat_map(|it| [&it.0, &it.1]).collect());
            prop_assert_eq!(hash.is_some(), model.len() == pairs.len());
            prop_assert!(hash.is_none_or(|it| it.iter().eq(model.iter().flat_map(<[_; 2]>::from))));
        }
    }
}
