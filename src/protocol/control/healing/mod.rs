//! Healing: the cluster removes a dead member without an operator. It copies first, and fences afterwards.
//!
//! ```text
//!   silent for the delay ──▶ out ──▶ version without it ──▶ early copy ──▶ removed, and fenced
//!                        ▲    │                                        ▲    │
//!                     guards  └ returns: hands off, restarts, joins  guards └ returns: late delivery, joins
//! ```
//!
//! Until the removal, nothing is irreversible: the member still counts in the old version, and the
//! ring change waits for it. The membership coordinator proposes both log entries, each time from
//! fresh reports of all other members.
//!
//! A *guard* is a condition that blocks healing. The *policy* in the membership log has the delay, and the end of an
//! operator's *hold*, which suspends healing. A member that is *out* keeps its node ID, but new placement versions omit
//! it. A *fenced* node ID is refused for good.
//!
//! The *survivors* are the other ring members. A silent member is *exposed* while healing is on and no guard that needs
//! no report protects it. An *objection* is a guard that the survivors' reports raise, as when one of them still hears
//! the member. The coordinator *polls* them for objections while the delay runs.

mod delay;
pub mod guards;
pub(super) mod healer;
pub(super) mod policy;
pub(super) mod status;
