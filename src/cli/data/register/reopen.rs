//! `register reopen`: ends the closure of a register group or hash tag that an interrupted restore has left behind.
//!
//! A restore *closes* a large group while it writes it in several steps, so that clients do not see a mixture of saved
//! and other items.

use std::process::ExitCode;

use anyhow::Context as _;
use coterie_base::register_item;
use coterie_client::Options;
use coterie_protocol::model::register::ClosedUnit;
use serde_json::json;

use super::args::ReopenArgs;
use crate::data::name;
use crate::data::register_name::item_key;
use crate::support::exit::{Coded, Exit};
use crate::support::term::Output;
use crate::support::{exit, term};

pub(super) async fn reopen(args: &ReopenArgs) -> anyhow::Result<ExitCode> {
    let (noun, tag) =
        (if args.tag { "hash tag" } else { "register group" }, name::bytes_of(&args.group));
    if !args.tag {
        item_key(&tag, b"")?;
    } else if tag.is_empty() || tag.contains(&b'}') {
        return Err(Coded::error(Exit::Usage, "a hash tag must not be empty or contain `}`"));
    }
    let client = args.target.client(Options { timeout: args.timeout, ..Options::default() })?;
    let client = client.throttled(args.timeout);
    let (registers, unit) = (client.registers(), register_item::unit_name(&tag, !args.tag));
    let label = format!("{noun} {}", name::shown(&args.group));
    // This read only chooses the message. It cannot tell an open group from a failed call, so the reopening is sent in
    // any case. `ANY_OWNER` overrides whichever restore has closed the group.
    let was_closed = registers.is_closed(&unit).await;
    let reopened = registers.set_closed(&unit, false, ClosedUnit::ANY_OWNER).await;
    reopened.with_context(|| format!("cannot reopen {label}"))?;
    exit::told(match args.output {
        Output::Json => term::json(&json!({ "reopened": was_closed })),
        Output::Text if was_closed => {
            term::line(format_args!("reopened {label}")).map_err(Into::into)
        }
        Output::Text => term::line(format_args!("{label} was not closed")).map_err(Into::into),
    })?;
    Ok(Exit::Ok.into())
}
