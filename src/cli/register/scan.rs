//! `register scan`.

use std::io::{self, BufWriter, Write as _};
use std::process::ExitCode;

use anyhow::Context as _;

use super::args::ScanArgs;
use super::listing::Listed;
use crate::cli::exit::Exit;
use crate::cli::key_space::KeySpace;
use crate::cli::name::bytes_of;
use crate::cli::namesakes::{not_found, note_on_prefix};
use crate::cli::scan::ScanOutput;
use crate::cli::term;
use crate::cli::torn::Torn;
use crate::cli::transfer::syntax::tsv;
use crate::client::Options;
use crate::client::registers::Entry;

pub(super) async fn scan(args: ScanArgs) -> anyhow::Result<ExitCode> {
    let client = args.target.client(Options { timeout: args.timeout, ..Options::default() })?;
    let prefix = bytes_of(&args.prefix);
    let scan = client.registers().scan(prefix.clone()).allow_torn();
    let mut scan = if args.keys { scan.keys_only() } else { scan };
    let mut out = BufWriter::with_capacity(1 << 16, term::Escaping::new(io::stdout().lock()));
    let (mut shown, limit) = (0, args.limit.unwrap_or(u64::MAX));
    while shown < limit
        && let Some(page) = scan.next().await.context("the scan failed")?
        && (args.allow_torn || !scan.report.is_torn())
    {
        for (entry, number) in page.iter().zip(shown..limit) {
            out.write_all(&line(entry, &args)?)?;
            shown = number + 1;
        }
        out.flush()?;
    }
    let torn = Torn { reasons: &scan.report.warnings(), is_allowed: args.allow_torn };
    torn.report();
    if torn.exit() != Exit::Ok {
        return Ok(torn.exit().into());
    }
    if shown == 0 {
        let note = note_on_prefix(KeySpace::REGISTERS, &prefix, &client, &args.target).await;
        return Err(not_found("no registers found", note));
    }
    Ok(Exit::Ok.into())
}

fn line(entry: &Entry, args: &ScanArgs) -> serde_json::Result<Vec<u8>> {
    let listed = Listed {
        value: (!args.keys).then_some(&entry.value[..]),
        type_name: entry.type_name,
        version: entry.version,
        expires_ms: entry.expires_ms,
        ttl: None,
    };
    let mut line = Vec::new();
    match args.output {
        ScanOutput::Tsv => {
            let mut columns = vec![&entry.key[..]];
            columns.extend(listed.columns());
            tsv::row(&columns, &mut line);
        }
        ScanOutput::Json => listed.json_line(&entry.key, &mut line)?,
    }
    Ok(line)
}
