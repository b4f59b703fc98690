//! The registers on which the transactions of a turn are evaluated, and what they have changed so far.

use std::collections::{BTreeMap, BTreeSet};

use super::journal::{ClosedUnit, Journal};
use super::key::RegisterKey;
use super::range::{RangeAction, Ranges};
use super::result::{Refusal, RegisterError};
use super::state::RegisterState;

#[derive(Clone, Debug, Default)]
pub(crate) struct Workspace {
    states: BTreeMap<RegisterKey, RegisterState>,
    /// The first state of each register that has changed.
    replaced: BTreeMap<RegisterKey, RegisterState>,
    /// The units that are closed for a restore.
    closed: Vec<ClosedUnit>,
    /// The registers whose expiry a transaction has set as a TTL.
    new_ttls: BTreeSet<RegisterKey>,
    /// The size of all keys and values that were stored, including those that were replaced again.
    stored_bytes: usize,
}

impl Workspace {
    pub(crate) fn new(
        states: BTreeMap<RegisterKey, RegisterState>,
        closed: Vec<ClosedUnit>,
    ) -> Self {
        Self { states, closed, ..Self::default() }
    }

    /// The changes, as the turn commits them.
    pub(crate) fn journal(&self) -> Journal {
        let entry = |key: &RegisterKey| (key.clone(), self.states[key].clone());
        Journal { entries: self.replaced.keys().map(entry).collect(), closed: self.closed.clone() }
    }

    pub(crate) fn replaced(&self) -> &BTreeMap<RegisterKey, RegisterState> {
        &self.replaced
    }

    pub(crate) fn into_new_ttls(self) -> BTreeSet<RegisterKey> {
        self.new_ttls
    }

    /// Applies a step that closes or reopens a unit, and returns whether there was one. Refuses any other transaction
    /// on a closed unit.
    pub(super) fn pass_closed(
        &mut self,
        first: &RegisterKey,
        keys: &[RegisterKey],
        ranges: Option<&Ranges>,
    ) -> Result<bool, RegisterError> {
        let action = ranges.and_then(Ranges::on_unit);
        let (Some(RangeAction::Close(owner) | RangeAction::Reopen(owner)), Some(unit)) =
            (action, action.and_then(|_| first.unit()))
        else {
            let mut keys = keys.iter().chain([first]);
            let is_closed = keys.any(|key| ClosedUnit::any_has(&self.closed, key));
            return if is_closed { Err(RegisterError::Restoring) } else { Ok(false) };
        };
        // Only the restore that has closed a unit may reopen it. Another one would expose it half written.
        let is_foreign = |it: &ClosedUnit| it.unit == unit && it.owner != owner;
        if owner != ClosedUnit::ANY_OWNER && self.closed.iter().any(is_foreign) {
            return Err(RegisterError::Restoring);
        }
        self.closed.retain(|it| it.unit != unit);
        if action == Some(RangeAction::Close(owner)) {
            if self.closed.len() >= Journal::CLOSED_MAX {
                return Err(RegisterError::NotStarted(Refusal::Overloaded));
            }
            self.closed.push(ClosedUnit { unit, owner });
        }
        Ok(true)
    }

    /// All of the keys must have been loaded.
    pub(super) fn states(&self, keys: &[RegisterKey]) -> Vec<RegisterState> {
        keys.iter().map(|key| self.states[key].clone()).collect()
    }

    pub(super) fn all(&self) -> &BTreeMap<RegisterKey, RegisterState> {
        &self.states
    }

    pub(super) fn stored_bytes(&self) -> usize {
        self.stored_bytes
    }

    /// `is_relative` if a new expiry was given as a TTL.
    pub(super) fn store(&mut self, key: &RegisterKey, state: RegisterState, is_relative: bool) {
        if state.expiry() != self.states[key].expiry() {
            if is_relative && state.has_ttl() {
                self.new_ttls.insert(key.clone());
            } else {
                self.new_ttls.remove(key);
            }
        }
        self.stored_bytes += key.stored().bytes().len() + state.size();
        let before = self.states.insert(key.clone(), state).unwrap_or_default();
        self.replaced.entry(key.clone()).or_insert(before);
    }
}
