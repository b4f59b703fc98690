//! One thing that an operator can do: as data for programs, and as a phrase for people.

use coterie_base::text::{count, some_of};
use coterie_base::{NodeId, NodeName};
use coterie_proto::{Act, NewNodes, WayOut};
use coterie_protocol::ring::DEFAULT_WEIGHT;
use coterie_protocol::ring::capacity::Forecast;

/// A way out names at most this many nodes. The others follow once these are dealt with.
const NODES_MAX: usize = 10;
const CONSENT: &str = "coterie accept-rollback";

pub(super) fn start(nodes: &[NodeName]) -> WayOut {
    let its = if nodes.len() == 1 { "its data directory" } else { "their data directories" };
    plain(Act::Start, nodes, format!("start {} on {its}", listed(nodes)))
}

pub(super) fn reconnect(node: &NodeName, peer: &NodeName) -> WayOut {
    let text =
        format!("check that {node} is not frozen, and repair the network between it and {peer}");
    plain(Act::Reconnect, &[node.clone(), peer.clone()], text)
}

pub(super) fn replace(nodes: &[NodeName]) -> WayOut {
    let text = match nodes {
        [node] => format!("if its disk is lost, start {node} with an empty data directory"),
        _ => format!(
            "start those of {} whose disks are lost with empty data directories",
            listed(nodes)
        ),
    };
    plain(Act::Replace, nodes, text).followed_by("and a running member in bootstrap.seeds")
}

pub(super) fn wait_for_healing(node: &NodeName) -> WayOut {
    plain(Act::Wait, std::slice::from_ref(node), format!("wait until healing has removed {node}"))
}

pub(super) fn wait_for_joins(nodes: &[NodeName]) -> WayOut {
    plain(Act::Wait, nodes, format!("wait for {} to join", listed(nodes)))
}

pub(super) fn wait_for_change() -> WayOut {
    plain(Act::Wait, &[], "wait until the ring change has ended".to_owned())
}

pub fn enable_healing() -> WayOut {
    run(Act::EnableHealing, &[], "", "coterie heal --after 30m".to_owned(), "")
}

pub(super) fn resume() -> WayOut {
    run(Act::Resume, &[], "", "coterie heal --resume".to_owned(), "")
}

/// `condition` says when it applies, as the start of the phrase.
pub(super) fn remove(node: &NodeName, condition: &str) -> WayOut {
    let command = format!("coterie remove {node} --force");
    run(Act::Remove, std::slice::from_ref(node), condition, command, "")
}

pub(super) fn remove_accepting_loss(node: &NodeName) -> WayOut {
    let command = format!("coterie remove {node} --force --accept-loss");
    let (nodes, loss) = (std::slice::from_ref(node), ", which can lose acknowledged writes");
    run(Act::RemoveAcceptingLoss, nodes, "as a last resort, ", command, loss)
}

pub(super) fn add_nodes(new: NewNodes, bytes: u64) -> WayOut {
    let (nodes, each) = match new.count {
        1 => ("a node".to_owned(), ""),
        more => (count(more.into(), "node"), " each"),
    };
    let zones = match &new.zones[..] {
        [] => String::new(),
        [zone] => format!(" in zone {zone}"),
        zones => format!(", spread over the zones {},", some_of(zones, ", ")),
    };
    let weight = match new.weight {
        DEFAULT_WEIGHT => String::new(),
        weight => format!(" and node.weight = {weight}"),
    };
    let text = format!(
        "add {nodes}{zones} with at least {} of free space{each}{weight}",
        rounded_up(bytes)
    );
    WayOut { bytes: Some(bytes), new_nodes: Some(new), ..plain(Act::AddNodes, &[], text) }
}

pub(super) fn join(nodes: &[NodeName], new_zones: &[&str]) -> WayOut {
    let names: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
    let flags: Vec<String> =
        new_zones.iter().map(|it| format!(" --new-zone {}", quoted(it))).collect();
    let condition = if new_zones.is_empty() { "" } else { "if the new zone is no typo, " };
    let command = format!("coterie apply --join {}{}", names.join(","), flags.concat());
    run(Act::Join, nodes, condition, command, "")
}

/// Frees enough space for the one that lacks most. `None` if none lacks any.
pub(super) fn relieve(mut forecasts: Vec<Forecast>) -> Option<WayOut> {
    forecasts.retain(|it| it.shortfall() > 0);
    let bytes = forecasts.iter().map(Forecast::shortfall).max()?;
    let nodes = &forecasts.into_iter().map(|it| it.name).collect::<Vec<_>>();
    let (each, volumes) =
        if nodes.len() == 1 { ("", "its volume") } else { ("each of ", "their volumes") };
    let text =
        format!("free {} on {each}{}, or enlarge {volumes}", rounded_up(bytes), listed(nodes));
    Some(WayOut { bytes: Some(bytes), ..plain(Act::FreeSpace, nodes, text) })
}

pub(super) fn accept_loss(node: &NodeName, id: NodeId) -> WayOut {
    let flags = format!("--set recovery.accept_loss={id}");
    let text = format!(
        "as a last resort, start {node} with an empty data directory and `{flags}`, which loses \
         what only its disk holds"
    );
    WayOut { flags, ..plain(Act::AcceptLoss, std::slice::from_ref(node), text) }
}

/// Without `nodes`, it applies to all.
pub(super) fn accept_rollback(nodes: &[NodeName]) -> WayOut {
    let flags = "--set recovery.accept_rollback=true".to_owned();
    let whom = if nodes.is_empty() { "every node".to_owned() } else { listed(nodes) };
    let text = format!(
        "as a last resort, restart {whom} with `{flags}`, which loses the writes that no remaining \
         disk holds"
    );
    WayOut { flags, ..plain(Act::AcceptRollback, nodes, text) }
}

pub(super) fn do_without_witness(nodes: &[NodeName]) -> WayOut {
    let loss = ", which loses acknowledged writes if a data directory is an old copy";
    run(Act::Consent, nodes, "if no witness can return, ", CONSENT.to_owned(), loss)
}

pub(super) fn accept_late_rollback(nodes: &[NodeName]) -> WayOut {
    run(Act::Consent, nodes, "check your data, and then ", CONSENT.to_owned(), "")
}

pub(super) fn salvage() -> WayOut {
    let condition = "if a majority of the disks is permanently lost, stop the nodes, ";
    let command = "coterie salvage DIRECTORY... --to BACKUP --accept-loss".to_owned();
    run(Act::Salvage, &[], condition, command, ", and restore that backup into a new cluster")
}

fn run(act: Act, nodes: &[NodeName], before: &str, command: String, after: &str) -> WayOut {
    let text = format!("{before}run `{command}`{after}");
    WayOut { command, ..plain(act, nodes, text) }
}

/// A way out without a command.
fn plain(act: Act, nodes: &[NodeName], text: String) -> WayOut {
    let nodes = nodes.iter().take(NODES_MAX).map(ToString::to_string).collect();
    WayOut { act: act.into(), nodes, text, ..WayOut::default() }
}

pub(super) fn listed(nodes: &[NodeName]) -> String {
    some_of(&nodes.iter().map(ToString::to_string).collect::<Vec<_>>(), ", ")
}

/// A zone's name as one word of a shell command.
fn quoted(word: &str) -> String {
    if word.chars().all(|it| it.is_ascii_alphanumeric() || "-_./".contains(it)) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// In steps that keep the advice the same while the data grows a little.
fn rounded_up(bytes: u64) -> String {
    match bytes.div_ceil(100 << 20).max(1) * 100 {
        mib @ ..1024 => format!("{mib} MiB"),
        mib @ ..10_240 => {
            let tenths = (10 * mib).div_ceil(1024);
            format!("{}.{} GiB", tenths / 10, tenths % 10)
        }
        mib => format!("{} GiB", mib.div_ceil(1024)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_rounded_up_by_little() {
        let sizes = [1, 101, 1100, 20_000].map(|mib| rounded_up(mib << 20));
        assert_eq!(sizes, ["100 MiB", "200 MiB", "1.1 GiB", "20 GiB"]);
    }
}
