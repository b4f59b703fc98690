//! Random operations must have the results of the standard library's collections and sorts.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

proptest! {
    #[test]
    fn a_small_map_behaves_like_a_b_tree(steps in vec((0..8u8, 0..24u8, any::<u8>()), 0..80)) {
        let (mut map, mut model) = (SmallMap::new(), BTreeMap::new());
        for (operation, key, value) in steps {
            match operation {
                0..=2 => assert_eq!(map.insert(key, value), model.insert(key, value)),
                3 => assert_eq!(map.remove(&key), model.remove(&key)),
                4 => assert_eq!(map.entry(key).or_insert(value), model.entry(key).or_insert(value)),
                5 => assert_eq!(map.pop_first(), model.pop_first()),
                6 => {
                    map.retain(|other, _| other % 8 != key);
                    model.retain(|other, _| other % 8 != key);
                }
                _ => {
                    map.extend([(key, 0), (key / 2, 1), (key, value)]);
                    model.extend([(key, 0), (key / 2, 1), (key, value)]);
                }
            }
            assert_eq!(map.get(&(value % 24)), model.get(&(value % 24)));
            assert_eq!(format!("{map:?}"), format!("{model:?}"));
            let bounds = |key| [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded];
            for start in bounds(key) {
                for end in bounds(key + 3) {
                    assert!(map.range((start, end)).eq(model.range((start, end))));
                }
            }
        }
        assert!(map.iter().rev().eq(model.iter().rev()));
        let json = serde_json::to_string(&model).unwrap();
        assert_eq!(serde_json::to_string(&map).unwrap(), json);
        assert_eq!(serde_json::from_str::<SmallMap<u8, u8>>(&json).unwrap(), map);
    }

    #[test]
    fn a_small_set_behaves_like_a_b_tree(
        steps in vec((0..5u8, 0..12u8), 0..40),
        others in vec(0..12u8, 0..30),
    ) {
        let (mut set, mut model) = (SmallSet::new(), BTreeSet::new());
        let other_set: SmallSet<u8> = others.iter().copied().collect();
        let other_model: BTreeSet<u8> = others.into_iter().insert_all();
        for (operation, item) in steps {
            match operation {
                0..=2 => assert_eq!(set.insert(item), model.insert(item)),
                3 => assert_eq!(set.remove(&item), model.remove(&item)),
                _ => assert_eq!(set.pop_first(), model.pop_first()),
            }
            assert_eq!(format!("{set:?}"), format!("{model:?}"));
            assert_eq!(set.cmp(&other_set), model.cmp(&other_model));
            assert!(set.difference(&other_set).eq(model.difference(&other_model)));
        }
        assert_eq!(serde_json::to_string(&set).unwrap(), serde_json::to_string(&model).unwrap());
    }

    #[test]
    fn a_cold_sort_is_stable(mut items in vec((0..10u8, any::<u8>()), 0..100)) {
        let mut expected = items.clone();
        expected.sort_by_key(|item| item.0);
        items.cold_sort_by_key(|item| item.0);
        assert_eq!(items, expected);
    }
}
