//! The flags that select items of a group, and those that page through them.

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use serde_json::json;

use super::name::sort_key;
use super::scan::ScanOutput;
use crate::support::exit::{Coded, Exit};
use crate::support::{args, term};

/// Which items.
#[derive(Args, Debug)]
pub(crate) struct SortRange {
    /// Only sort keys that start with this
    #[arg(long, allow_negative_numbers = true)]
    prefix: Option<OsString>,
    /// Only sort keys that are greater than or equal to this
    #[arg(long, value_name = "SORT", allow_negative_numbers = true)]
    gte: Option<OsString>,
    /// Only sort keys that are greater than this
    #[arg(long, value_name = "SORT", allow_negative_numbers = true)]
    gt: Option<OsString>,
    /// Only sort keys that are less than or equal to this
    #[arg(long, value_name = "SORT", allow_negative_numbers = true)]
    lte: Option<OsString>,
    /// Only sort keys that are less than this
    #[arg(long, value_name = "SORT", allow_negative_numbers = true)]
    lt: Option<OsString>,
    /// The bounds are numbers; encode them as `coterie import` does
    #[arg(long, conflicts_with = "prefix")]
    numeric: bool,
}

/// One of the flags of a [`SortRange`].
#[derive(Clone, Copy)]
pub(crate) enum Bound {
    Prefix,
    Gte,
    Gt,
    Lte,
    Lt,
}

/// How a query lists its range.
#[derive(Args, Debug)]
pub(crate) struct Paging {
    /// Start at the greatest sort key
    #[arg(long)]
    pub(crate) reverse: bool,
    /// Stop after this many items
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) limit: Option<u64>,
    /// Continue a query that --limit ended; the group, range and direction must be the same
    #[arg(long, value_name = "TOKEN", value_parser = args::base64)]
    pub(crate) page_token: Option<Bytes>,
    /// Print only the sort keys
    #[arg(long, alias = "keys")]
    pub(crate) keys_only: bool,
    /// Print only the number of items, without transferring them; 0 is a success too
    #[arg(long, conflicts_with_all = ["reverse", "limit", "page_token", "keys_only"])]
    pub(crate) count: bool,
}

impl SortRange {
    /// The flags that were given.
    ///
    /// # Errors
    /// As [`sort_key`].
    pub(crate) fn bounds(&self) -> anyhow::Result<Vec<(Bound, Bytes)>> {
        let flags = [
            (Bound::Prefix, &self.prefix),
            (Bound::Gte, &self.gte),
            (Bound::Gt, &self.gt),
            (Bound::Lte, &self.lte),
            (Bound::Lt, &self.lt),
        ];
        let mut bounds = Vec::new();
        for (bound, sort) in flags {
            if let Some(sort) = sort {
                bounds.push((bound, sort_key(sort, self.numeric)?));
            }
        }
        Ok(bounds)
    }

    /// The bounds of a delete. Only `all` selects the whole group: neither an unset shell variable
    /// nor `--numeric` without a bound may do that.
    ///
    /// # Errors
    /// As [`Self::bounds`], or if a bound is empty or none is given.
    pub(crate) fn bounds_to_delete(&self, all: bool) -> anyhow::Result<Vec<(Bound, Bytes)>> {
        let bounds = self.bounds()?;
        if !all && (bounds.is_empty() || bounds.iter().any(|(_, sort)| sort.is_empty())) {
            return Err(Coded::error(
                Exit::Usage,
                "give --prefix, --gte, --gt, --lte or --lt, none of them empty, or --all to delete the whole group",
            ));
        }
        Ok(bounds)
    }
}

pub(crate) fn print_count(count: u64, output: ScanOutput) -> std::io::Result<()> {
    match output {
        ScanOutput::Tsv => term::line(count),
        ScanOutput::Json => term::line(json!({ "count": count })),
    }
}
