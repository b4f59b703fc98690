//! `register query` and `register delete-range`.

use std::io::{self, BufWriter, Write as _};
use std::process::ExitCode;

use anyhow::Context as _;
use bytes::Bytes;
use coterie_client::registers::{Item, Query};
use serde_json::json;

use super::args::{DeleteRangeArgs, QueryArgs};
use super::listing::Listed;
use crate::data::namesakes::not_found;
use crate::data::range::{Bound, print_count};
use crate::data::register_name::item_key;
use crate::data::scan::{ScanOutput, note_page_token};
use crate::data::transfer::syntax::tsv;
use crate::support::args::to_base64;
use crate::support::exit::Exit;
use crate::support::term::Output;
use crate::support::{exit, term};

pub(super) async fn query(args: &QueryArgs) -> anyhow::Result<ExitCode> {
    let group = args.group.open()?;
    let client = group.registers().client();
    let failed = || format!("cannot query register group {}", args.group.name());
    if args.paging.count {
        let (count, has_changed) =
            group.count_checked(query_of(args)?).await.with_context(failed)?;
        print_count(count, args.output)?;
        warn_if(has_changed, args);
        if count == 0 {
            args.group.sought().print_notes(client).await;
        }
        return Ok(Exit::Ok.into());
    }
    let mut items = group.query(query_of(args)?);
    let mut out = BufWriter::with_capacity(1 << 16, term::Escaping::new(io::stdout().lock()));
    let mut is_empty = true;
    while let Some(page) = items.next_page().await.with_context(failed)? {
        is_empty &= page.is_empty();
        for item in &page {
            out.write_all(&line(group.name(), item, args)?)?;
        }
        out.flush()?;
    }
    warn_if(items.has_changed(), args);
    if args.range_version {
        let why = "there is no range version: the result has more than one page";
        let version = to_base64(&Bytes::from(items.range_version().context(why)?));
        match args.output {
            ScanOutput::Tsv => term::note(format_args!("range version: {version}")),
            ScanOutput::Json => term::note(json!({ "range_version": version })),
        }
    }
    if is_empty {
        return Err(not_found("no items found", args.group.sought().notes(client).await));
    }
    note_page_token(items.page_token(), "item", args.output);
    Ok(Exit::Ok.into())
}

pub(super) async fn delete_range(args: &DeleteRangeArgs) -> anyhow::Result<ExitCode> {
    let range = within(args.range.bounds_to_delete(args.all)?.into_iter());
    let deleted = args.group.open()?.delete_range(range).await;
    let deleted = deleted
        .with_context(|| format!("cannot delete from register group {}", args.group.name()))?;
    exit::told(match args.output {
        Output::Json => term::json(&json!({ "deleted": deleted })),
        Output::Text => {
            term::line(format_args!("deleted {}", term::count(deleted, "item"))).map_err(Into::into)
        }
    })?;
    Ok(Exit::Ok.into())
}

/// The range of a transaction's step. An unset shell variable must not make it the whole group.
pub(super) fn range_of(
    bounds: impl Iterator<Item = (Bound, Bytes)>,
) -> Result<Query, &'static str> {
    let bounds: Vec<_> = bounds.collect();
    if bounds.iter().any(|(_, sort)| sort.is_empty()) {
        return Err("a prefix or a bound must not be empty");
    }
    Ok(within(bounds.into_iter()))
}

fn warn_if(has_changed: bool, args: &QueryArgs) {
    let group = args.group.name();
    let warning = format!(
        "register group {group} may have changed between two pages, so the result may show half of a transaction"
    );
    match args.output {
        _ if !has_changed => {}
        ScanOutput::Tsv => term::note(format_args!("warning: {warning}")),
        ScanOutput::Json => term::note(json!({ "warning": warning })),
    }
}

fn within(bounds: impl Iterator<Item = (Bound, Bytes)>) -> Query {
    bounds.fold(Query::all(), |query, (bound, sort)| match bound {
        Bound::Prefix => query.prefix(sort),
        Bound::Gte => query.gte(sort),
        Bound::Gt => query.gt(sort),
        Bound::Lte => query.lte(sort),
        Bound::Lt => query.lt(sort),
    })
}

fn query_of(args: &QueryArgs) -> anyhow::Result<Query> {
    let mut query = within(args.range.bounds()?.into_iter());
    if args.allow_torn {
        query = query.allow_torn();
    }
    if let Some(token) = &args.paging.page_token {
        query = query.page_token(token.clone());
    }
    if let Some(limit) = args.paging.limit {
        query = query.limit(limit);
    }
    if args.paging.reverse {
        query = query.reverse();
    }
    Ok(if args.paging.keys_only { query.keys_only() } else { query })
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
