//! `register reopen`.

use std::process::ExitCode;

use anyhow::Context as _;
use serde_json::json;

use super::args::ReopenArgs;
use crate::base::register_item;
use crate::cli::exit::{self, Exit};
use crate::cli::term::{self, Output};

pub(super) async fn reopen(args: &ReopenArgs) -> anyhow::Result<ExitCode> {
    let group = args.group.open()?;
    let noun = if args.tag { "hash tag" } else { "register group" };
    let label = format!("{noun} {}", args.group.name());
    let unit = register_item::unit_name(group.name(), !args.tag);
    let reopened = group.registers().set_closed(&unit, false, args.group.timeout).await;
    reopened.with_context(|| format!("cannot reopen {label}"))?;
    exit::told(match args.output {
        Output::Json => term::json(&json!({ "open": true })),
        Output::Text => term::line(format_args!("{label} is open")).map_err(Into::into),
    })?;
    Ok(Exit::Ok.into())
}
