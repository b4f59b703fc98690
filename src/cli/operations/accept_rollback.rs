//! `accept-rollback`: ends the wait for a witness, and accepts a rollback that was found late.
//!
//! A data directory is *rolled back* if it is an old copy, such as a restored snapshot. A *witness* is a member that
//! was connected to a node when it stopped, and so can tell. A rollback is *found late* if the node has already served
//! from that directory.

use clap::Args;
use coterie_base::text::some_of;
use coterie_client::Client;
use coterie_health::found_late;
use coterie_proto::AcceptedRollback;
use serde_json::json;

use crate::support::args::Show;
use crate::support::exit::Exit;
use crate::support::nodes::{ask_any, client};
use crate::support::term::Output;
use crate::support::{exit, term};

/// Accept that data directories may have been rolled back
#[derive(Args, Debug)]
#[command(after_help = "\
Run it when `coterie status` advises it. Nodes that wait for a witness then serve without one. If
one of them runs on an old copy of its data, acknowledged writes are lost, so start the witness
instead if you can. The command also clears the warning about a rollback that was found late.

It applies once, to all nodes that the contacted node reaches. It has no effect on later restarts or
rollbacks, and repeating it is harmless.

Exit codes: 0 success, 4 a node did not answer.

Examples:
  coterie accept-rollback
  kubectl exec coterie-0 -- coterie accept-rollback")]
pub struct AcceptRollbackArgs {
    #[command(flatten)]
    show: Show,
}

/// Runs the command.
///
/// # Errors
/// If a node does not answer, or standard output is closed.
pub async fn accept_rollback(args: AcceptRollbackArgs) -> anyhow::Result<Exit> {
    let client = client(&args.show.target)?;
    // `ask_any` may call several nodes, so it only chooses one. The command itself goes to that node alone.
    let probe = |client: Client, address: String| async move {
        client.status(&address).await.map(|_| address)
    };
    let address = ask_any(&client, probe).await?;
    let request = coterie_proto::AcceptRollbackRequest {};
    let call = client
        .ask_cluster(&address, request, async |mut it, request| it.accept_rollback(request).await);
    let accepted = call.await?.accepted;
    exit::told(match args.show.output {
        Output::Json => {
            term::json(&json!({ "accepted": accepted.iter().map(document).collect::<Vec<_>>() }))
        }
        Output::Text => lines(&accepted).iter().try_for_each(term::line).map_err(Into::into),
    })?;
    Ok(Exit::Ok)
}

fn document(it: &AcceptedRollback) -> serde_json::Value {
    json!({
        "node": it.node,
        "awaited_witnesses": it.awaited_witnesses,
        "rollback_found_ms": it.rollback_found_ms,
    })
}

fn lines(accepted: &[AcceptedRollback]) -> Vec<String> {
    let mut lines = Vec::new();
    for AcceptedRollback { node, awaited_witnesses, rollback_found_ms } in accepted {
        if !awaited_witnesses.is_empty() {
            let witnesses = some_of(awaited_witnesses, " or ");
            lines.push(format!("{node} no longer waits for {witnesses}."));
        }
        lines.extend(rollback_found_ms.map(|at| format!("Accepted: {node} {}.", found_late(at))));
    }
    if lines.is_empty() {
        lines.push("Nothing to accept: no node waits for a witness or reports a rollback.".into());
    }
    lines
}
