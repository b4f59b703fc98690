//! `register query`.

use std::io::{self, BufWriter, Write as _};
use std::process::ExitCode;

use anyhow::Context as _;

use super::args::QueryArgs;
use super::listing::Listed;
use crate::cli::exit::Exit;
use crate::cli::namesakes::not_found;
use crate::cli::range::{Bound, note_page_token, print_count};
use crate::cli::register_name::item_key;
use crate::cli::scan::ScanOutput;
use crate::client::registers::{Item, Query};
use crate::term;
use crate::transfer::syntax::tsv;

pub(super) async fn query(args: &QueryArgs) -> anyhow::Result<ExitCode> {
    let group = args.group.open()?;
    let client = group.registers().client();
    let failed = || format!("cannot query register group {}", args.group.name());
    if args.paging.count {
        let count = group.count(query_of(args)).await.with_context(failed)?;
        print_count(count, args.output)?;
        if count == 0 {
            args.group.sought().print_notes(client).await;
        }
        return Ok(Exit::Ok.into());
    }
    let mut items = group.query(query_of(args));
    let mut out = BufWriter::with_capacity(1 << 16, term::Escaping::new(io::stdout().lock()));
    let mut is_empty = true;
    while let Some(page) = items.next_page().await.with_context(failed)? {
        is_empty &= page.is_empty();
        for item in &page {
            out.write_all(&line(group.name(), item, args)?)?;
        }
        out.flush()?;
    }
    if is_empty {
        return Err(not_found("no items found", args.group.sought().notes(client).await));
    }
    note_page_token(items.page_token(), args.output);
    Ok(Exit::Ok.into())
}

fn query_of(args: &QueryArgs) -> Query {
    let mut query = args.range.bounds().fold(Query::all(), |query, (bound, sort)| match bound {
        Bound::Prefix => query.prefix(sort),
        Bound::Gte => query.gte(sort),
        Bound::Gt => query.gt(sort),
        Bound::Lte => query.lte(sort),
        Bound::Lt => query.lt(sort),
    });
    if let Some(token) = &args.paging.page_token {
        query = query.page_token(token.clone());
    }
    if let Some(limit) = args.paging.limit {
        query = query.limit(limit);
    }
    if args.paging.reverse {
        query = query.reverse();
    }
    if args.paging.keys_only { query.keys_only() } else { query }
}

fn line(group: &[u8], item: &Item, args: &QueryArgs) -> anyhow::Result<Vec<u8>> {
    let listed = Listed {
        value: (!args.paging.keys_only).then_some(&item.value[..]),
        type_name: item.type_name,
        version: item.version,
        expires_ms: None,
        ttl: item.ttl,
    };
    let mut line = Vec::new();
    match args.output {
        ScanOutput::Tsv => tsv::row(&[vec![&item.sort[..]], listed.columns()].concat(), &mut line),
        ScanOutput::Json => listed.json_line(&item_key(group, &item.sort)?, &mut line)?,
    }
    Ok(line)
}
