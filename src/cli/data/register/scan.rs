//! `register scan`.

use std::io::{self, BufWriter, Write as _};
use std::process::ExitCode;

use anyhow::Context as _;
use coterie_client::Options;
use coterie_client::registers::Entry;

use super::args::ScanArgs;
use super::listing::Listed;
use crate::data::key_space::KeySpace;
use crate::data::name::bytes_of;
use crate::data::namesakes::{not_found, note_on_prefix};
use crate::data::scan::{ScanOutput, note_page_token, print_group};
use crate::data::torn::Torn;
use crate::data::transfer::syntax::tsv;
use crate::support::exit::Exit;
use crate::support::term;

pub(super) async fn scan(args: ScanArgs) -> anyhow::Result<ExitCode> {
    let client = args.target.client(Options { timeout: args.timeout, ..Options::default() })?;
    let prefix = bytes_of(&args.prefix);
    let limit = args.limit.unwrap_or(u64::MAX);
    let mut scan = client.registers().scan(prefix.clone());
    let key_order = args.order.key_order();
    // A scan in partition order reports what is torn, so the node may go on: the loop below stops before it prints such
    // a page. In key order, the node must refuse groups and hash tags itself unless the user accepts them.
    if args.allow_torn || key_order.is_none() {
        scan = scan.allow_torn();
    }
    if let Some(order) = key_order.clone() {
        scan = scan.in_key_order(order).limit(u32::try_from(limit).unwrap_or(0));
        scan = scan.resume(args.order.page_token.clone().unwrap_or_default());
    } else if args.order.unsorted {
        scan = scan.unsorted();
    }
    let mut scan = if args.keys || args.order.groups { scan.keys_only() } else { scan };
    let mut out = BufWriter::with_capacity(1 << 16, term::Escaping::new(io::stdout().lock()));
    let mut shown = 0;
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
    let noun = if args.order.groups { "register group" } else { "register" };
    if shown == 0 {
        let note = match key_order {
            Some(_) => None,
            None => note_on_prefix(KeySpace::REGISTERS, &prefix, &client, &args.target).await,
        };
        return Err(not_found(&format!("no {noun}s found"), note));
    }
    let page_token = key_order.map(|_| scan.page_token().clone()).filter(|it| !it.is_empty());
    note_page_token(page_token, noun, args.output);
    Ok(Exit::Ok.into())
}

fn line(entry: &Entry, args: &ScanArgs) -> serde_json::Result<Vec<u8>> {
    let mut line = Vec::new();
    if let Some((group, _)) = args.order.groups.then(|| entry.item()).flatten() {
        return print_group(&group, args.output, &mut line).map(|()| line);
    }
    let listed = Listed {
        value: (!args.keys).then_some(&entry.value[..]),
        type_name: entry.type_name,
        version: entry.version,
        expires_ms: entry.expires_ms,
        ttl: None,
    };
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
