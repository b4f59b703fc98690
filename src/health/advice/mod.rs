//! What an operator can do about each problem of the cluster.
//!
//! A way out is offered only if the guards would pass after it. So nothing here has rules of its own: it
//! tries each act on the [`Situation`](coterie_protocol::control::Situation), with the functions that
//! commands, joins and healing decide by. The simulated operator (`sim/src/operator`) follows this advice.
//!
//! A *way out* is one act of an operator. A *guard* is a condition that keeps *healing*, the automatic removal of a
//! dead member, from going on. A *hold* suspends healing. A *resume* ends the hold, and resets the *baseline*: the size
//! of the ring, of which healing keeps three quarters. A *witness* can confirm that a restarted node's disk is no old
//! copy. `home` says that a node is a member of the ring.

mod absent;
mod growth;
mod known;
mod rollback;
mod space;
pub mod way_out;

use coterie_base::NodeName;
use coterie_proto::{Advice, Problem};

pub(crate) use self::absent::without_ring;
pub(crate) use self::known::Known;
pub(crate) use self::space::{for_change, for_exposure};

/// The advice on what is wrong now, most urgent first.
pub(crate) fn advise(known: &Known<'_>) -> Vec<Advice> {
    // Without a node and its witnesses, no majority is left to vote for a change of the ring.
    if let Some(no_witness) = rollback::no_witness(known) {
        // With no member down, this advice could propose new nodes, which would be such a change.
        let space = space::shortage(known).filter(|_| !known.situation.down.is_empty());
        let all = [absent::cut_off(known), Some(no_witness), space, rollback::found_late(known)];
        return all.into_iter().flatten().collect();
    }
    let all = [
        absent::cut_off(known),
        absent::blocking_removal(known),
        absent::down(known),
        growth::joining(known),
        space::shortage(known),
        rollback::found_late(known),
        growth::few_copies(known),
        hold(known),
        healed(known),
    ];
    all.into_iter().flatten().collect()
}

/// While a member is down, the advice on that one says whether a resume would help.
fn hold(known: &Known<'_>) -> Option<Advice> {
    let is_idle = known.healing.hold_ms > 0 && known.situation.down.is_empty();
    let ways = is_idle.then(way_out::resume).into_iter().collect();
    Advice::new(Problem::Hold, "To end the hold".to_owned(), ways)
}

fn healed(known: &Known<'_>) -> Option<Advice> {
    let removed = known.healing.removed.iter().filter_map(|it| NodeName::new(&it.name).ok());
    let gone: Vec<NodeName> = removed
        .filter(|name| known.view.nodes.iter().all(|it| it.member().name != name.as_str()))
        .collect();
    if gone.is_empty() || !known.membership.has_majority {
        return None;
    }
    let ways = vec![way_out::start(&gone), way_out::resume().followed_by("to accept the removal")];
    Advice::new(
        Problem::Healed,
        format!("To settle the removal of {}", way_out::listed(&gone)),
        ways,
    )
}
