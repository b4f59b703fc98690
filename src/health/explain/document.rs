//! The findings in the form that `coterie explain -o json` and the console show.

use coterie_proto::LocateResponse;
use serde::Serialize;

use super::held::{Described, Held};
use super::judge::{CopyState, Findings, KeyVerdict};

/// Everything but the key itself.
#[derive(Serialize)]
pub struct Document<'a> {
    verdict: &'a str,
    agree: bool,
    partition: u32,
    placement_number: u32,
    located_by: &'a str,
    homes: Vec<ReplicaDocument<'a>>,
    elsewhere: Vec<ElsewhereDocument<'a>>,
    unknown_fallbacks: &'a [String],
}

#[derive(Serialize)]
struct ReplicaDocument<'a> {
    name: &'a str,
    #[serde(flatten)]
    state: &'a CopyState,
    rebuilding: bool,
    #[serde(flatten)]
    copy: CopyDocument<'a>,
}

#[derive(Serialize)]
struct ElsewhereDocument<'a> {
    holder: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    hint_for: Option<&'a str>,
    damaged: bool,
    #[serde(flatten)]
    copy: CopyDocument<'a>,
}

#[derive(Default, Serialize)]
struct CopyDocument<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    hash: Option<&'a str>,
    siblings: Vec<Described>,
}

impl<'a> Document<'a> {
    pub fn new(
        located: &'a LocateResponse,
        findings: &'a Findings,
        verdict: &'a KeyVerdict,
    ) -> Self {
        let replicas =
            findings.homes.iter().zip(&verdict.states).map(|(replica, state)| ReplicaDocument {
                name: &replica.name,
                state,
                rebuilding: replica.own.as_ref().is_ok_and(|own| own.rebuilding),
                copy: replica.own.as_ref().map_or_default(|own| CopyDocument::of(&own.held)),
            });
        let elsewhere = findings.elsewhere.iter().map(|copy| ElsewhereDocument {
            holder: &copy.holder,
            hint_for: copy.target.as_deref(),
            damaged: copy.held == Held::Damaged,
            copy: CopyDocument::of(&copy.held),
        });
        Self {
            verdict: &verdict.sentence,
            agree: verdict.agree,
            partition: located.partition,
            placement_number: located.placement_number,
            located_by: &located.name,
            homes: replicas.collect(),
            elsewhere: elsewhere.collect(),
            unknown_fallbacks: &findings.silent,
        }
    }

    /// Drops the request IDs, and the hashes with which a reader could test guesses of a value.
    pub(crate) fn redacted(mut self) -> Self {
        let replicas = self.homes.iter_mut().map(|replica| &mut replica.copy);
        for copy in replicas.chain(self.elsewhere.iter_mut().map(|other| &mut other.copy)) {
            copy.hash = None;
            copy.siblings.iter_mut().for_each(|sibling| sibling.request_id = None);
        }
        self
    }
}

impl<'a> CopyDocument<'a> {
    fn of(held: &'a Held) -> Self {
        let Held::Record(record) = held else { return Self::default() };
        Self { hash: Some(&record.hash), siblings: record.siblings.clone() }
    }
}
