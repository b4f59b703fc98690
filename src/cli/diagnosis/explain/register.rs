//! `explain --register`.

use bytes::Bytes;
use coterie_base::register_item;
use coterie_client::Client;
use coterie_health::explain::register::{Explanation, RegisterCopyState, Replica};

use super::show::{self, expiry};
use crate::data::name::NameArgs;
use crate::data::register_name::{NameDocument, register_key};
use crate::support::args::Show;
use crate::support::exit::Exit;
use crate::support::nodes::{ask_any, client};
use crate::support::term;
use crate::support::term::Output;

pub(super) async fn explain(database: u8, name: &NameArgs, show: &Show) -> anyhow::Result<Exit> {
    let name = register_key(&name.key, name.sort()?)?;
    let ask = |client: Client, address: String| {
        let name = name.clone();
        async move { client.inspect_register(&address, database, name).await }
    };
    let found = Explanation::of(&ask_any(&client(&show.target)?, ask).await?);
    match show.output {
        Output::Json => show::keyed_json(NameDocument::of(database, &name), &found)?,
        Output::Text => print(&label(database, &name), &found)?,
    }
    Ok(match (found.is_absent(), found.agree) {
        (true, _) => Exit::NotFound,
        (false, true) => Exit::Ok,
        (false, false) => Exit::Degraded,
    })
}

fn label(database: u8, name: &Bytes) -> String {
    match register_item::decode(name).filter(|_| database == 0) {
        Some(item) => {
            format!("`{}` of group `{}`", term::cell(&item.sort), term::cell(&item.group))
        }
        None => String::from_utf8_lossy(name).escape_debug().to_string(),
    }
}

fn print(label: &str, found: &Explanation) -> anyhow::Result<()> {
    term::line(&found.verdict)?;
    term::line(format_args!(
        "\nregister {label}  partition {}  placement {}  reported by {}",
        found.partition, found.placement_number, found.located_by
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
        RegisterCopyState::Current => "current",
        RegisterCopyState::Nothing => "absent",
        RegisterCopyState::Stale => "STALE",
        RegisterCopyState::Differs => "DIFFERS",
        RegisterCopyState::Damaged => "CORRUPT",
        RegisterCopyState::Unknown => "UNKNOWN",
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
