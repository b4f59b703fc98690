//! `explain --register`.

use std::ffi::OsString;

use bytes::Bytes;

use super::show::{self, expiry};
use crate::cli::args::Show;
use crate::cli::exit::{Coded, Exit};
use crate::cli::nodes::{ask_any, client};
use crate::client::Client;
use crate::health::explain::register::{Explanation, Replica, State};
use crate::protocol::register::RegisterKey;
use crate::term::{self, Output};
use crate::transfer::syntax::ndjson::Line;

pub(super) async fn explain(database: u8, key: &OsString, show: &Show) -> anyhow::Result<Exit> {
    let name = Bytes::copy_from_slice(key.as_encoded_bytes());
    if name.len() > RegisterKey::NAME_BYTES_MAX {
        let (most, bytes) = (RegisterKey::NAME_BYTES_MAX, name.len());
        let message =
            format!("a register's key is limited to {most} bytes, but this one has {bytes}");
        return Err(Coded::error(Exit::Usage, message));
    }
    let ask = |client: Client, address: String| {
        let name = name.clone();
        async move { client.inspect_register(&address, database, name).await }
    };
    let found = Explanation::of(&ask_any(&client(&show.target)?, ask).await?);
    match show.output {
        Output::Json => show::keyed_json(Line::of(&name, None), &found)?,
        Output::Text => print(key, &found)?,
    }
    Ok(match (found.is_absent(), found.agree) {
        (true, _) => Exit::NotFound,
        (false, true) => Exit::Ok,
        (false, false) => Exit::Degraded,
    })
}

fn print(key: &OsString, found: &Explanation) -> anyhow::Result<()> {
    term::line(&found.verdict)?;
    term::line(format_args!(
        "\nregister {}  partition {}  placement {}  reported by {}",
        key.to_string_lossy().escape_debug(),
        found.partition,
        found.placement_number,
        found.located_by
    ))?;
    let mut rows = term::table(&[
        "NODE", "STATE", "PROMISE", "STAMP", "KIND", "TYPE", "VERSION", "BYTES", "EXPIRES",
    ]);
    for replica in &found.replicas {
        rows.add_row(row(replica));
    }
    term::line(rows)?;
    for replica in found.replicas.iter().filter(|replica| !replica.because.is_empty()) {
        term::line(format_args!("{}: {}", replica.name, replica.because))?;
    }
    Ok(())
}

fn row(replica: &Replica) -> Vec<String> {
    let state = match replica.state {
        State::Current => "current",
        State::Nothing => "absent",
        State::Stale => "STALE",
        State::Differs => "DIFFERS",
        State::Damaged => "CORRUPT",
        State::Unknown => "UNKNOWN",
    };
    let rebuilding = if replica.rebuilding { ", being rebuilt" } else { "" };
    let promise = replica.promise.map_or_else(|| "-".to_owned(), |ballot| ballot.to_string());
    let mut cells = vec![replica.name.clone(), format!("{state}{rebuilding}"), promise];
    if let Some(stored) = &replica.stored {
        cells.extend([
            stored.stamp.clone(),
            stored.kind.to_owned(),
            stored.type_name.unwrap_or("-").to_owned(),
            stored.version.clone(),
            term::grouped(stored.value_bytes),
            expiry(stored.expires_ms),
        ]);
    }
    cells
}
