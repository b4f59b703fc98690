//! The flags that order a scan, bound it and page through it.

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;
use coterie_client::KeyOrder;

use super::name::bytes_of;
use crate::support::args;

#[derive(Args, Debug)]
#[command(next_help_heading = "Order and range")]
#[expect(clippy::struct_excessive_bools, reason = "command-line flags")]
pub(crate) struct OrderArgs {
    /// Only keys that are greater than or equal to this
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    gte: Option<OsString>,
    /// Only keys that are greater than this
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    gt: Option<OsString>,
    /// Only keys that are less than or equal to this
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    lte: Option<OsString>,
    /// Only keys that are less than this
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    lt: Option<OsString>,
    /// Start at the greatest key
    #[arg(long)]
    reverse: bool,
    /// Print only the names of groups; the bounds then apply to those
    #[arg(long)]
    pub(crate) groups: bool,
    /// Continue a sorted scan that --limit ended; the prefix, bounds and direction must be the same
    #[arg(long, value_name = "TOKEN", value_parser = args::base64)]
    pub(crate) page_token: Option<Bytes>,
    /// Sort all keys; every other flag of this section except --unsorted implies it
    #[arg(long)]
    sorted: bool,
    /// List partition by partition, which is several times faster for very many keys
    #[arg(long, conflicts_with_all = ["gte", "gt", "lte", "lt", "reverse", "groups", "page_token", "sorted"])]
    pub(crate) unsorted: bool,
}

impl OrderArgs {
    /// `None` if no flag asks for key order.
    pub(crate) fn key_order(&self) -> Option<KeyOrder> {
        let [gte, gt, lte, lt] =
            [&self.gte, &self.gt, &self.lte, &self.lt].map(|it| it.as_ref().map(bytes_of));
        let order = KeyOrder { gte, gt, lte, lt, reverse: self.reverse, groups: self.groups };
        (self.sorted || self.page_token.is_some() || order != KeyOrder::default()).then_some(order)
    }
}
