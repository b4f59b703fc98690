//! `explain`: asks every member what it stores for a key, and compares the replicas.
//!
//! ```text
//!   one node ── locate ──▶ replicas, fallbacks, addresses
//!   every member ── inspect ──▶ its own copy and the hints that it keeps, from its own disk
//!        └── judge: what all have, merged, against what each replica has ──▶ a verdict, a table
//! ```

mod register;
mod show;

use clap::Args;
use coterie_health::explain::findings;
use coterie_health::explain::judge::judge;
use coterie_proto::CollectRequest;
use coterie_protocol::model::register::RegisterKey;

use super::ring::locate_by;
use crate::data::name::NameArgs;
use crate::support::args::Show;
use crate::support::exit::Exit;
use crate::support::nodes::client;
use crate::support::term::Output;

/// Compare the replicas of a key and show which are stale
#[derive(Args, Debug)]
#[command(after_help = "\
Every member reports what it stores for the key: its own copy, and any hints for unavailable
replicas. Each replica is compared with the merge of all those copies. A node that does not
respond is shown as unknown. The command does not repair anything. A write that is in flight can
make a replica look stale, so run the command again to be sure.

With --register, the command shows each replica's state of that register, and its promise: the
lowest ballot that it accepts in the partition. The state with the highest stamp is the newest.

Exit codes: 0 all replicas responded and agree, 3 no node has any record of the key, 4 a replica
is stale, corrupt, being rebuilt or unknown.

Examples:
  coterie explain greeting
  coterie explain cart/7 --sort milk
  coterie explain --register locks/nightly
  coterie explain --register inbox/7 --sort unread
  coterie explain cart/7 -o json | jq '.homes[] | select(.state != \"current\")'
  coterie get greeting --consistency all       read all replicas, which repairs stale ones")]
pub struct ExplainArgs {
    #[command(flatten)]
    name: NameArgs,
    /// Explain the register with this key, of up to 4095 bytes, instead of the ordinary key; with --sort, an item of a register group
    #[arg(long)]
    register: bool,
    /// The register's Redis database, 0 to 15
    #[arg(long, value_name = "N", default_value_t = 0, requires = "register")]
    #[arg(conflicts_with = "sort")]
    #[arg(value_parser = clap::value_parser!(u8).range(..i64::from(RegisterKey::DATABASES)))]
    database: u8,
    #[command(flatten)]
    show: Show,
}

/// Runs the command.
///
/// # Errors
/// If the key is none, no node answers, or standard output is closed.
pub async fn explain(args: ExplainArgs) -> anyhow::Result<Exit> {
    if args.register {
        return register::explain(args.database, &args.name, &args.show).await;
    }
    let key = args.name.parse()?.stored;
    let client = client(&args.show.target)?;
    let located = locate_by(&client, &key).await?;
    let request = CollectRequest { key: key.clone(), ..Default::default() };
    let view = crate::support::nodes::collect(&client, request).await?;
    let findings = findings(&located, &view);
    let verdict = judge(&findings);
    match args.show.output {
        Output::Json => show::json(&key, &located, &findings, &verdict)?,
        Output::Text => show::text(&key, &located, &findings, &verdict)?,
    }
    // A fallback that did not answer may hold a hint with a newer write, so agreement alone is not enough.
    Ok(match (verdict.agree, verdict.nobody) {
        (_, true) => Exit::NotFound,
        (true, false) if findings.silent.is_empty() => Exit::Ok,
        _ => Exit::Degraded,
    })
}
