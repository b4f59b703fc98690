//! `register scan`.

use std::io::{self, BufWriter, Write as _};
use std::process::ExitCode;

use anyhow::Context as _;
use serde::Serialize;

use super::args::ScanArgs;
use crate::cli::exit::{Coded, Exit};
use crate::cli::scan::ScanOutput;
use crate::client::Options;
use crate::client::registers::Entry;
use crate::term;
use crate::transfer::syntax::ndjson::Line;
use crate::transfer::syntax::tsv;

#[derive(Serialize)]
struct EntryDocument {
    #[serde(flatten)]
    record: Line,
    /// Only for a collection, which has no value here.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    collection: Option<&'static str>,
    version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

pub(super) async fn scan(args: ScanArgs) -> anyhow::Result<ExitCode> {
    let client = args.target.client(Options { timeout: args.timeout, ..Options::default() })?;
    let scan = client.registers().scan(args.prefix.as_encoded_bytes().to_vec());
    let mut scan = if args.keys { scan.keys_only() } else { scan };
    let mut out = BufWriter::with_capacity(1 << 16, term::Escaping::new(io::stdout().lock()));
    let (mut shown, limit) = (0, args.limit.unwrap_or(u64::MAX));
    while shown < limit
        && let Some(page) = scan.next().await.context("the scan failed")?
    {
        for (entry, number) in page.iter().zip(shown..limit) {
            out.write_all(&line(entry, &args)?)?;
            shown = number + 1;
        }
        out.flush()?;
    }
    if shown == 0 {
        return Err(Coded::error(Exit::NotFound, "no registers found"));
    }
    Ok(Exit::Ok.into())
}

fn line(entry: &Entry, args: &ScanArgs) -> serde_json::Result<Vec<u8>> {
    let collection = (entry.type_name != "string").then_some(entry.type_name);
    let value = (!args.keys && collection.is_none()).then_some(&entry.value[..]);
    let mut line = Vec::new();
    match args.output {
        ScanOutput::Tsv => {
            tsv::escape(&entry.key, &mut line);
            if let Some(value) = value {
                line.push(b'\t');
                tsv::escape(value, &mut line);
            } else if let Some(name) = collection.filter(|_| !args.keys) {
                // No string has a third column.
                line.extend(format!("\t\t{name}").bytes());
            }
        }
        ScanOutput::Json => {
            let (record, version) = (Line::of(&entry.key, value), entry.version.to_string());
            let document =
                EntryDocument { record, collection, version, expires_ms: entry.expires_ms };
            serde_json::to_writer(&mut line, &document)?;
        }
    }
    line.push(b'\n');
    Ok(line)
}
