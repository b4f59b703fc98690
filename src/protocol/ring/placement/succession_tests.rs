//! Claims about the successors of a placement, over many clusters and sequences of changes.

use std::collections::BTreeSet;

use coterie_base::{NodeName, Partition};
use proptest::prelude::*;

use super::tests::{assert_sound, member, members, plain};
use super::*;

fn name(index: usize) -> NodeName {
    NodeName::new(&format!("node-{index}")).unwrap()
}

fn join(joins: Vec<Member>) -> Change {
    Change { joins, ..Change::default() }
}

fn leave(leaves: impl IntoIterator<Item = usize>) -> Change {
    Change { leaves: leaves.into_iter().map(name).collect(), ..Change::default() }
}

fn replicas_of(placement: &Placement, partition: u16) -> BTreeSet<&str> {
    let replicas = placement.replicas(Partition(partition)).iter();
    replicas.map(|&replica| placement.members[usize::from(replica)].name.as_str()).collect()
}

/// Copies that a change makes somebody fetch, and how many of them no table could avoid.
fn moved_and_ideal(old: &Placement, new: &Placement) -> (f64, f64) {
    let fetched = |p| replicas_of(new, p).difference(&replicas_of(old, p)).count();
    let moved: usize = (0..new.partitions).map(fetched).sum();
    (moved as f64, new.unavoidable(old))
}

/// Few partitions make shares of fractions: each member may have to be given one for its fraction.
fn assert_moves_little(old: &Placement, new: &Placement, fractions: usize, what: &str) {
    let (moved, ideal) = moved_and_ideal(old, new);
    let most = ideal * 1.3 + fractions as f64;
    assert!(moved <= most, "{what}: {moved} copies moved, {ideal} is the ideal");
}

#[test]
fn a_join_moves_what_the_joiner_gets_and_a_leave_what_the_leaver_had() {
    for (zones, unequal) in [(1, false), (1, true), (2, false), (3, false), (3, true), (4, true)] {
        for count in [3, 4, 5, 9, 10, 31, 99] {
            let weight =
                |index: usize| if unequal { 1 + u32::try_from(index).unwrap() % 4 } else { 1 };
            let of = |index| member(index, &format!("z{}", index % zones), weight(index));
            let old = Placement::bootstrap((0..count).map(of).collect(), 3, 4096);
            let what = format!("{count} members in {zones} zones, unequal: {unequal}");
            let one = old.next(&join(vec![of(count)])).unwrap();
            let two = one.next(&join(vec![of(count + 1), of(count + 2)])).unwrap();
            let back = two.next(&leave([count, count + 1])).unwrap();
            for (old, new) in [(&old, &one), (&one, &two), (&two, &back)] {
                assert_sound(new);
                assert_moves_little(old, new, 0, &what);
            }
        }
    }
}

#[test]
fn with_equal_weights_data_moves_only_to_joining_and_from_leaving_members() {
    let mut placement = Placement::bootstrap(plain(90), 3, 4096);
    let load = |placement: &Placement, of: usize| {
        f64::from(placement.loads()[usize::from(placement.member(&name(of)).unwrap())].partitions)
    };
    for index in 90..100 {
        let next = placement.next(&join(vec![member(index, "", 1)])).unwrap();
        assert!(moved_and_ideal(&placement, &next).0 <= load(&next, index));
        placement = next;
    }
    for index in (0..100).step_by(9) {
        let next = placement.next(&leave([index])).unwrap();
        assert!(moved_and_ideal(&placement, &next).0 <= load(&placement, index));
        placement = next;
    }
}

#[test]
fn rounding_of_shares_moves_no_partition_between_existing_members() {
    let weight = |index: usize| 1_000 + 37 * (u32::try_from(index).unwrap() % 17);
    let members = (0..60).map(|index| member(index, "", weight(index))).collect();
    let old = Placement::bootstrap(members, 3, 4096);
    let new = old.next(&join(vec![member(60, "", 5)])).unwrap();
    let taken = new.loads()[usize::from(new.member(&name(60)).unwrap())].partitions;
    assert!(
        moved_and_ideal(&old, &new).0 <= f64::from(taken),
        "all that moves moves to the joiner"
    );
}

#[test]
fn a_joiner_is_the_first_replica_as_often_as_others() {
    let old = Placement::bootstrap(plain(9), 3, 4096);
    let loads = old.next(&join(vec![member(9, "", 1)])).unwrap().loads();
    let first = loads.iter().map(|load| load.primaries).collect::<Vec<_>>();
    assert!(first.iter().all(|&count| (204..=614).contains(&count)), "{first:?}, the mean is 410");
}

#[test]
fn the_replication_factor_is_reached_as_members_join_and_can_be_changed() {
    let two = Placement::bootstrap(plain(2), 3, 64);
    assert_eq!((two.replicas, two.wanted), (2, 3));
    let three = two.next(&join(vec![member(2, "", 1)])).unwrap();
    assert_eq!((three.replicas, three.wanted), (3, 3));
    assert_sound(&three);
    let four = three.next(&join(vec![member(3, "", 1)])).unwrap();
    let more = Change { replicas: Some(5), ..Change::default() };
    assert_eq!(four.next(&more), Err(PlanRefused::TooFew { wanted: 5, left: 4 }));
    let five = Change { joins: vec![member(4, "", 1)], ..more };
    let five = four.next(&five).unwrap();
    assert_eq!((five.replicas, five.wanted), (5, 5));
    let less = five.next(&Change { replicas: Some(3), ..Change::default() }).unwrap();
    assert_sound(&less);
    for p in 0..64 {
        assert!(
            replicas_of(&less, p).is_subset(&replicas_of(&five, p)),
            "fewer replicas move nothing"
        );
    }
}

#[test]
fn an_invalid_change_is_refused_with_advice() {
    let three = Placement::bootstrap(plain(3), 3, 64);
    let zone = |zone: String| Change { rezoned: vec![(name(0), zone)], ..Change::default() };
    let weight = |weights: &[u32]| Change {
        reweighed: weights.iter().map(|&weight| (name(0), weight)).collect(),
        ..Change::default()
    };
    let replicas = |replicas| Change { replicas: Some(replicas), ..Change::default() };
    let both = Change { joins: vec![member(3, "", 1)], leaves: vec![name(3)], ..Change::default() };
    let crowd = (3..=MEMBERS_MAX).map(|index| member(index, "", 1)).collect();
    let long = ZONE_BYTES_MAX + 1;
    for (change, refused, instead) in [
        (Change::default(), PlanRefused::NothingChanges, "coterie ring"),
        (zone(String::new()), PlanRefused::NothingChanges, "coterie ring"),
        (weight(&[1]), PlanRefused::NothingChanges, "coterie ring"),
        (both, PlanRefused::NameTwice(name(3)), "separate changes"),
        (leave([0, 0]), PlanRefused::NameTwice(name(0)), "separate changes"),
        (weight(&[2, 3]), PlanRefused::NameTwice(name(0)), "separate changes"),
        (join(vec![member(0, "", 1)]), PlanRefused::MemberAlready(name(0)), "a different name"),
        (leave([7]), PlanRefused::MemberUnknown(name(7)), "coterie ring"),
        (leave([0, 1, 2]), PlanRefused::NobodyLeft, "stop its nodes"),
        (leave([0]), PlanRefused::TooFew { wanted: 3, left: 2 }, "--replicas 2"),
        (replicas(4), PlanRefused::TooFew { wanted: 4, left: 3 }, "add nodes first"),
        (replicas(0), PlanRefused::ReplicasOutside(0), "3 and 5"),
        (replicas(16), PlanRefused::ReplicasOutside(16), "3 and 5"),
        (join(crowd), PlanRefused::TooMany(MEMBERS_MAX + 1), "add fewer nodes"),
        (
            zone("z".repeat(long)),
            PlanRefused::ZoneTooLong { name: name(0), bytes: long },
            "shorter",
        ),
        (weight(&[0]), PlanRefused::NoWeight(name(0)), "decommission it"),
    ] {
        assert!(refused.to_string().contains(instead), "{refused}");
        assert_eq!(three.next(&change), Err(refused));
    }
    let mut last = three;
    last.tag.number = u32::MAX;
    assert_eq!(last.next(&weight(&[2])), Err(PlanRefused::NumbersUsedUp));
}

#[test]
fn the_successor_of_five_founders_never_changes() {
    // Two members that make one version from the same change must make the same.
    let placement =
        Placement::bootstrap(plain(5), 3, 4096).next(&join(vec![member(5, "", 1)])).unwrap();
    assert_eq!(placement.tag.number, 2);
    assert_eq!(format!("{:016x}", placement.tag.hash), "5833b53878934844");
}

/// One thing that an operator may want: who, and what of it.
fn wish() -> impl Strategy<Value = (u8, usize, usize, u32)> {
    (0u8..6, 0usize..45, 0usize..6, prop_oneof![Just(1u32), 1u32..8, 1u32..2000])
}

/// The change of some wishes, as far as a naive book of members allows; the book is changed, too.
fn change_of(
    wishes: &[(u8, usize, usize, u32)],
    book: &mut Vec<Member>,
    n: u8,
    zones: usize,
) -> Change {
    let mut change = Change::default();
    let mut named = BTreeSet::new();
    for &(kind, index, zone, weight) in wishes.iter().filter(|wish| named.insert(wish.1)) {
        let (name, zone) = (name(index), format!("z{}", zone % zones));
        let at = book.iter().position(|member| member.name == name);
        match (kind, at) {
            (0 | 1, None) => {
                book.push(Member { name, zone, weight });
                change.joins.extend(book.last().cloned());
            }
            (0 | 1, Some(at)) if book.len() > usize::from(n) => {
                book.remove(at);
                change.leaves.push(name);
            }
            (2 | 3, Some(at)) => {
                book[at].weight = weight;
                change.reweighed.push((name, weight));
            }
            (4, Some(at)) => {
                book[at].zone.clone_from(&zone);
                change.rezoned.push((name, zone));
            }
            _ => {}
        }
    }
    change
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn every_successor_is_sound_moves_little_and_is_a_function_of_parent_and_change(
        mut book in members(), n in 1u8..6, zones in prop_oneof![Just(1usize), 2usize..6], q in prop_oneof![Just(1024u16), 1u16..600],
        steps in proptest::collection::vec(proptest::collection::vec(wish(), 1..5), 1..8),
    ) {
        if zones == 1 {
            book.iter_mut().for_each(|member| member.zone = "z0".to_owned());
        }
        let mut placement = Placement::bootstrap(book.clone(), n, q);
        book.clone_from(&placement.members);
        for wishes in steps {
            let before = book.clone();
            let mut change = change_of(&wishes, &mut book, n, zones);
            book.sort_by(|a, b| a.name.cmp(&b.name));
            let next = placement.next(&change);
            if book == before {
                prop_assert_eq!(next, Err(PlanRefused::NothingChanges));
                continue;
            }
            let next = next.unwrap();
            prop_assert_eq!(&next.members, &book);
            prop_assert_eq!(next.tag.number, placement.tag.number + 1);
            prop_assert_eq!(next.parent, placement.tag.hash);
            assert_sound(&next);
            // Zones, and members that are a replica of most partitions, may force more than shares tell.
            let most = next.fair_shares().into_iter().fold(0.0, f64::max);
            if zones == 1 && most <= f64::from(q) / 2.0 {
                let fractions = next.members.len();
                assert_moves_little(&placement, &next, fractions, &format!("{change:?}"));
            }
            prop_assert_eq!(Placement::decode(&next.encode().into()), Ok(next.clone()));
            change.joins.reverse();
            change.leaves.reverse();
            prop_assert_eq!(placement.next(&change), Ok(next.clone()));
            placement = next;
        }
    }
}

#[test]
fn a_table_for_1000_members_is_made_within_a_second_and_takes_no_megabyte() {
    let millis_max = if cfg!(debug_assertions) { 1_000 } else { 100 };
    for zones in [1, 3, 30] {
        let of = |index| member(index, &format!("z{}", index % zones), 1);
        let timed = |what: &str, make: &dyn Fn() -> Placement| {
            let once = || {
                let start = std::time::Instant::now();
                (make(), start.elapsed())
            };
            let (made, took) = (0..3).map(|_| once()).min_by_key(|(_, took)| *took).unwrap();
            println!("{what}, {zones} zones: {took:?}");
            assert!(took.as_millis() < millis_max, "{what}, {zones} zones: {took:?}");
            assert!(made.encode().len() < 1 << 20);
            made
        };
        let old =
            timed("found by 999", &|| Placement::bootstrap((0..999).map(of).collect(), 3, 4096));
        let new = timed("1 joins", &|| old.next(&join(vec![of(999)])).unwrap());
        timed("500 leave", &|| new.next(&leave(0..500)).unwrap());
    }
}
