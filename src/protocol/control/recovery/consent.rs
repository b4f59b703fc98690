//! The losses that an operator has accepted: the `[recovery]` settings.

use bytes::Bytes;
use coterie_base::{Mono, NodeId};

use crate::control::env::Env;
use crate::control::interface::Level;
use crate::control::persistence::Pending;
use crate::control::wire::encoding::put;
use crate::step::{Change, Space};

/// Present if `recovery.accept_rollback` has expired on this disk.
pub(crate) const EXPIRED_KEY: &[u8] = b"control/consent-expired";
/// Restored nodes can form a majority for a moment, before they have compared their marks.
const EXPIRES_AFTER_MICROS: u64 = 5_000_000;

/// Neither field turns off rollback detection, so both may stay in a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Consent {
    /// `recovery.accept_rollback`: a rolled-back disk may stand in for the disk that it is a copy of.
    pub rollback: bool,
    /// `recovery.accept_loss`: the disks that are permanently lost.
    pub lost: Vec<NodeId>,
}

/// Limits `recovery.accept_rollback` to one recovery. It expires once this node is a member of a
/// working majority, so it survives the restarts before that. A start without the setting renews it.
#[derive(Default)]
pub(crate) struct Expiry {
    has_expired: bool,
    in_majority_since: Option<Mono>,
}

impl Expiry {
    pub(crate) fn restore_expired(&mut self) {
        self.has_expired = true;
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.has_expired
    }

    pub(crate) fn start(&mut self, env: &mut Env, consent: &mut Consent) {
        // An expired setting is switched off for this process. If it was off already, the next one may use it again.
        if self.has_expired && !std::mem::take(&mut consent.rollback) {
            self.has_expired = false;
            let key = Bytes::from_static(EXPIRED_KEY);
            env.persist(vec![Change { space: Space::Meta, key, value: None }], Pending::Nothing);
        }
    }

    /// Call it while `consent.rollback` is set.
    pub(crate) fn update(&mut self, env: &mut Env, consent: &mut Consent, is_in_majority: bool) {
        let since = self.in_majority_since.unwrap_or(env.now.mono);
        self.in_majority_since = is_in_majority.then_some(since);
        if is_in_majority && !env.is_within(since, EXPIRES_AFTER_MICROS) {
            (self.has_expired, consent.rollback) = (true, false);
            env.persist(vec![expired_consent()], Pending::Nothing);
            let line = "this node is part of a majority, so recovery.accept_rollback has expired: \
                        remove it from the configuration";
            env.log(Level::Info, line.to_owned());
        }
    }
}

/// Stores that `recovery.accept_rollback` has expired.
pub fn expired_consent() -> Change {
    put(EXPIRED_KEY, |out| out.push(1))
}
