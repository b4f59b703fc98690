//! Which replicas a transfer of one partition waits for. It avoids waiting for a full disk, which may
//! get room only when the change has ended.
//!
//! Every acknowledged strict write is on a majority of the version that is read, the *base*.
//!
//! - A replica of the base needs nothing. Once the new replicas have everything, those that lack a
//!   write are a minority of the base, and so of a version with at least as many replicas.
//! - A full new replica may *defer* its copy. It has marked the partition as lost, so it answers no
//!   read until it has rebuilt it. In the version that the transfer leads to, the others must remain
//!   a majority. A sender that will delete its copy then waits for all of those. Until it has heard
//!   from them, it also asks the deferring replica again, because that may get room first.

use std::ops::RangeInclusive;

use crate::defect::SeededDefect;
use crate::model::majority;
use crate::worker::services::{Env, Route, Target};

/// How a replica has answered a push.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pushed {
    Stored,
    Deferred,
}

/// The replicas that must still store the partition, before this node has synced `versions`.
pub fn awaited<'a>(
    route: &'a Route,
    versions: RangeInclusive<usize>,
    pushed: impl Fn(&Target) -> Option<Pushed>,
    env: &Env,
) -> Vec<&'a Target> {
    let (base, last) = (route.view.reads_place(), *versions.end());
    let size = |place: usize| usize::from(route.view.live()[place].placement.replicas);
    let in_last = || route.targets.iter().filter(|it| it.versions.contains(last));
    let deferred = in_last().filter(|it| pushed(it) == Some(Pushed::Deferred)).count();
    let removed = in_last().filter(|it| it.removed).count();
    let leaves = route.own_target.is_none_or(|own| !route.targets[own].versions.contains(last));
    let all_answered = in_last().all(|it| it.removed || pushed(it).is_some());
    // A deferring or removed replica answers no read, so the others must still form a read quorum.
    let has_majority = size(last) >= majority(size(last)) + deferred + removed;
    let may_defer = has_majority && (all_answered || !leaves);

    // Apart from the seeded defects, a target stays if it is a replica of the base.
    let stays = |target: &Target| {
        (target.versions.contains(base) && !env.has(SeededDefect::WaitForFullDisks))
            || (env.has(SeededDefect::SkipTooManyReplicas)
                && route.view.versions_of(&target.name).contains(base))
    };
    // A replica of the base gets a push in two cases only: the newer version has fewer replicas, or this node will
    // delete its copy although a new replica has deferred its own.
    let is_recipient = |target: &Target| {
        let mut places = target.versions.places().filter(|at| *at > base && versions.contains(at));
        places.any(|at| {
            !stays(target) || size(at) < size(base) || (at == last && leaves && deferred > 0)
        })
    };
    let is_awaited = |(at, target): &(usize, &Target)| {
        let is_settled = match pushed(target) {
            Some(Pushed::Stored) => true,
            Some(Pushed::Deferred) => may_defer || !target.versions.contains(last),
            None => false,
        };
        is_recipient(target) && !is_settled && !target.removed && Some(*at) != route.own_target
    };
    route.targets.iter().enumerate().filter(is_awaited).map(|(_, target)| target).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use coterie_base::{Boot, ClusterId, NodeId, NodeName, Partition};

    use super::*;
    use crate::ring::{Member, Placement, View};
    use crate::worker::services::Context;

    /// Whom node `a` waits for, if the live versions have these replicas and `deferring` have deferred.
    fn waits(live: &[&str], deferring: &str) -> String {
        let name = |letter: char| NodeName::new(&letter.to_string()).unwrap();
        let version = |(number, replicas): (u32, &&str)| {
            let member = |it| Member { name: name(it), zone: String::new(), weight: 1 };
            let members = replicas.chars().map(member).collect();
            let mut version =
                Placement::bootstrap(members, u8::try_from(replicas.len()).unwrap(), 1);
            version.tag.number = number;
            Arc::new(version)
        };
        let live: Vec<_> = (1..).zip(live).map(version).collect();
        let ids = ('a'..='f').map(|it| (name(it), NodeId(it.into()))).collect();
        let view =
            View::new(NodeId('a'.into()), name('a'), Boot(1), ClusterId(1), live[0].clone(), ids);
        let view = Arc::new(view.with_live(&live, live[0].tag, None));
        let route = Route::new(view, Partition(0), 0, false);
        let pushed = |it: &Target| deferring.contains(it.name.as_str()).then_some(Pushed::Deferred);
        let awaited = awaited(&route, 1..=live.len() - 1, pushed, &Context::for_test(3).env);
        let mut names: Vec<&str> = awaited.iter().map(|it| it.name.as_str()).collect();
        names.sort_unstable();
        names.concat()
    }

    #[test]
    fn replicas_that_stay_get_the_data_only_if_the_replication_factor_shrinks() {
        assert_eq!(waits(&["abc", "bcd"], ""), "d");
        assert_eq!(waits(&["abc", "abcde"], ""), "de");
        assert_eq!(waits(&["abcde", "bcd"], ""), "bcd");
    }

    #[test]
    fn a_minority_may_defer_and_a_sender_that_leaves_then_waits_for_all_others() {
        assert_eq!(waits(&["abc", "abd"], "d"), "");
        assert_eq!(waits(&["abc", "bcd"], "d"), "bcd");
        assert_eq!(waits(&["abc", "ade"], "de"), "de");
    }

    #[test]
    fn any_replica_of_a_superseded_version_may_defer() {
        assert_eq!(waits(&["abc", "cde", "bcf"], "de"), "f");
        assert_eq!(waits(&["abc", "cde", "bcf"], "d"), "ef");
    }
}
