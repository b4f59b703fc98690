//! What was found, for people and for programs.

use comfy_table::Table;
use coterie_base::item;
use coterie_health::explain::document::Document;
use coterie_health::explain::held::{Described, Held};
use coterie_health::explain::judge::{CopyState, Findings, KeyVerdict};
use coterie_proto::LocateResponse;
use serde::Serialize;

use crate::data::transfer::syntax::ndjson::Line;
use crate::support::term;
use crate::support::term::{coarse, now_ms, table};

#[derive(Serialize)]
struct Keyed<K, T> {
    #[serde(flatten)]
    key: K,
    #[serde(flatten)]
    found: T,
}

/// Prints one document.
pub(super) fn json(
    key: &[u8],
    located: &LocateResponse,
    findings: &Findings,
    verdict: &KeyVerdict,
) -> anyhow::Result<()> {
    keyed_json(Line::of_key_or_item(key, None), Document::new(located, findings, verdict))
}

/// Prints the key, and the fields of `found`.
pub(super) fn keyed_json(key: impl Serialize, found: impl Serialize) -> anyhow::Result<()> {
    term::json(&Keyed { key, found })
}

/// Prints the verdict, then a row for each write in each place.
pub(super) fn text(
    key: &[u8],
    located: &LocateResponse,
    findings: &Findings,
    verdict: &KeyVerdict,
) -> anyhow::Result<()> {
    term::line(&verdict.sentence)?;
    term::line(format_args!(
        "\n{}  partition {}  placement {}  reported by {}",
        item::label(key),
        located.partition,
        located.placement_number,
        located.name
    ))?;
    let mut rows = table(&[
        "NODE", "ROLE", "STATE", "HASH", "WRITE", "KIND", "BYTES", "WRITTEN", "EXPIRES", "REQUEST",
    ]);
    for (number, (replica, state)) in (1..).zip(findings.homes.iter().zip(&verdict.states)) {
        let rebuilding = replica.own.as_ref().is_ok_and(|own| own.rebuilding);
        let rebuilding = if rebuilding { ", being rebuilt" } else { "" };
        let held = replica.own.as_ref().map_or(&Held::Nothing, |own| &own.held);
        let place = [replica.name.clone(), format!("replica {number}"), word(state) + rebuilding];
        add(&mut rows, place, held);
    }
    for copy in &findings.elsewhere {
        let role = copy
            .target
            .as_ref()
            .map_or_else(|| "not a replica".to_owned(), |target| format!("hint for {target}"));
        let state = if copy.held == Held::Damaged { "CORRUPT" } else { "stored" };
        add(&mut rows, [copy.holder.clone(), role, state.to_owned()], &copy.held);
    }
    for name in &findings.silent {
        rows.add_row([name.as_str(), "fallback", "UNKNOWN"]);
    }
    term::line(rows)?;
    for (replica, state) in findings.homes.iter().zip(&verdict.states) {
        if let CopyState::Unknown { because } = state {
            term::line(format_args!("{}: {because}", replica.name))?;
        }
    }
    Ok(())
}

fn word(state: &CopyState) -> String {
    match state {
        CopyState::Nothing => "absent".to_owned(),
        CopyState::Current => "current".to_owned(),
        CopyState::Stale { lacks, superseded } if lacks.is_empty() => {
            format!("STALE ({} superseded)", superseded.len())
        }
        CopyState::Stale { lacks, .. } => format!("STALE ({} missing)", lacks.len()),
        CopyState::Differs => "DIFFERS".to_owned(),
        CopyState::Damaged => "CORRUPT".to_owned(),
        CopyState::Unknown { .. } => "UNKNOWN".to_owned(),
    }
}

/// A row for each sibling; the place stands in the first of them.
fn add(rows: &mut Table, place: [String; 3], held: &Held) {
    let Held::Record(record) = held else {
        rows.add_row(place);
        return;
    };
    let mut place = place.map(Some);
    let mut hash: Option<String> = Some(record.hash.chars().take(8).collect());
    for sibling in &record.siblings {
        let mut cells: Vec<String> =
            place.iter_mut().map(|cell| cell.take().unwrap_or_default()).collect();
        cells.push(hash.take().unwrap_or_default());
        cells.extend(sibling_cells(sibling));
        rows.add_row(cells);
    }
}

/// An expiry time, relative to now.
pub(super) fn expiry(expires_ms: Option<u64>) -> String {
    let now = now_ms();
    expires_ms.map_or("-".to_owned(), |at| match at.checked_sub(now) {
        Some(left) => format!("in {}", coarse(left)),
        None => format!("{} ago", coarse(now - at)),
    })
}

fn sibling_cells(sibling: &Described) -> [String; 6] {
    [
        format!("{:?}", sibling.dot),
        if sibling.hidden { "hidden value" } else { sibling.kind }.to_owned(),
        term::grouped(sibling.value_bytes),
        format!("{} ago", coarse(now_ms().saturating_sub(sibling.written_ms))),
        expiry(sibling.expires_ms),
        sibling.request_id.as_ref().map_or("-".to_owned(), |id| id.chars().take(8).collect()),
    ]
}
