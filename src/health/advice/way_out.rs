//! One thing that an operator can do: as data for programs, and as a phrase for people.

use crate::base::text::{count, some_of};
use crate::base::types::{NodeId, NodeName};
use crate::proto::{Act, NewNodes, WayOut};
use crate::protocol::ring::capacity::Forecast;
use crate::protocol::ring::placement::DEFAULT_WEIGHT;

/// A way out names at most this many nodes. The others follow once these are dealt with.
const NODES_MAX: usize = 10;
const CONSENT: &str = "coterie accept-rollback";

impl WayOut {
    pub(crate) fn start(nodes: &[NodeName]) -> Self {
        let its = if nodes.len() == 1 { "its data directory" } else { "their data directories" };
        Self::new(Act::Start, nodes, format!("start {} on {its}", listed(nodes)))
    }

    pub(crate) fn reconnect(node: &NodeName, peer: &NodeName) -> Self {
        let text = format!(
            "check that {node} is not frozen, and repair the network between it and {peer}"
        );
        Self::new(Act::Reconnect, &[node.clone(), peer.clone()], text)
    }

    pub(crate) fn replace(nodes: &[NodeName]) -> Self {
        let text = match nodes {
            [node] => format!("if its disk is lost, start {node} with an empty data directory"),
            _ => format!(
                "start those of {} whose disks are lost with empty data directories",
                listed(nodes)
            ),
        };
        Self::new(Act::Replace, nodes, text).followed_by("and a running member in bootstrap.seeds")
    }

    pub(crate) fn wait_for_healing(node: &NodeName) -> Self {
        Self::new(
            Act::Wait,
            std::slice::from_ref(node),
            format!("wait until healing has removed {node}"),
        )
    }

    pub(crate) fn wait_for_joins(nodes: &[NodeName]) -> Self {
        Self::new(Act::Wait, nodes, format!("wait for {} to join", listed(nodes)))
    }

    pub(crate) fn wait_for_change() -> Self {
        Self::new(Act::Wait, &[], "wait until the ring change has ended".to_owned())
    }

    pub(crate) fn enable_healing() -> Self {
        Self::run(Act::EnableHealing, &[], "", "coterie heal --after 30m".to_owned(), "")
    }

    pub(crate) fn resume() -> Self {
        Self::run(Act::Resume, &[], "", "coterie heal --resume".to_owned(), "")
    }

    /// Adds to the phrase, where a list of several ways would leave its purpose open.
    pub(crate) fn followed_by(self, words: &str) -> Self {
        Self { text: format!("{} {words}", self.text), ..self }
    }

    /// `condition` says when it applies, as the start of the phrase.
    pub(crate) fn remove(node: &NodeName, condition: &str) -> Self {
        let command = format!("coterie remove {node} --force");
        Self::run(Act::Remove, std::slice::from_ref(node), condition, command, "")
    }

    pub(crate) fn remove_accepting_loss(node: &NodeName) -> Self {
        let command = format!("coterie remove {node} --force --accept-loss");
        let (nodes, loss) = (std::slice::from_ref(node), ", which can lose acknowledged writes");
        Self::run(Act::RemoveAcceptingLoss, nodes, "as a last resort, ", command, loss)
    }

    pub(crate) fn add_nodes(new: NewNodes, bytes: u64) -> Self {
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
        Self { bytes: Some(bytes), new_nodes: Some(new), ..Self::new(Act::AddNodes, &[], text) }
    }

    pub(crate) fn join(nodes: &[NodeName], new_zones: &[&str]) -> Self {
        let names: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
        let flags: Vec<String> =
            new_zones.iter().map(|it| format!(" --new-zone {}", quoted(it))).collect();
        let condition = if new_zones.is_empty() { "" } else { "if the new zone is no typo, " };
        let command = format!("coterie apply --join {}{}", names.join(","), flags.concat());
        Self::run(Act::Join, nodes, condition, command, "")
    }

    /// Frees enough space for the one that lacks most. `None` if none lacks any.
    pub(crate) fn relieve(mut forecasts: Vec<Forecast>) -> Option<Self> {
        forecasts.retain(|it| it.shortfall() > 0);
        let bytes = forecasts.iter().map(Forecast::shortfall).max()?;
        let nodes = &forecasts.into_iter().map(|it| it.name).collect::<Vec<_>>();
        let (each, volumes) =
            if nodes.len() == 1 { ("", "its volume") } else { ("each of ", "their volumes") };
        let text =
            format!("free {} on {each}{}, or enlarge {volumes}", rounded_up(bytes), listed(nodes));
        Some(Self { bytes: Some(bytes), ..Self::new(Act::FreeSpace, nodes, text) })
    }

    pub(crate) fn accept_loss(node: &NodeName, id: NodeId) -> Self {
        let flags = format!("--set recovery.accept_loss={id}");
        let text = format!(
            "as a last resort, start {node} with an empty data directory and `{flags}`, which loses \
             what only its disk holds"
        );
        Self { flags, ..Self::new(Act::AcceptLoss, std::slice::from_ref(node), text) }
    }

    /// Without `nodes`, it applies to all.
    pub(crate) fn accept_rollback(nodes: &[NodeName]) -> Self {
        let flags = "--set recovery.accept_rollback=true".to_owned();
        let whom = if nodes.is_empty() { "every node".to_owned() } else { listed(nodes) };
        let text = format!(
            "as a last resort, restart {whom} with `{flags}`, which loses the writes that no remaining \
             disk holds"
        );
        Self { flags, ..Self::new(Act::AcceptRollback, nodes, text) }
    }

    pub(crate) fn do_without_witness(nodes: &[NodeName]) -> Self {
        let loss = ", which loses acknowledged writes if a data directory is an old copy";
        Self::run(Act::Consent, nodes, "if no witness can return, ", CONSENT.to_owned(), loss)
    }

    pub(crate) fn accept_late_rollback(nodes: &[NodeName]) -> Self {
        Self::run(Act::Consent, nodes, "check your data, and then ", CONSENT.to_owned(), "")
    }

    pub(crate) fn salvage() -> Self {
        let condition = "if a majority of the disks is permanently lost, stop the nodes, ";
        let command = "coterie salvage DIRECTORY... --to BACKUP --accept-loss".to_owned();
        Self::run(
            Act::Salvage,
            &[],
            condition,
            command,
            ", and restore that backup into a new cluster",
        )
    }

    fn run(act: Act, nodes: &[NodeName], before: &str, command: String, after: &str) -> Self {
        let text = format!("{before}run `{command}`{after}");
        Self { command, ..Self::new(act, nodes, text) }
    }

    fn new(act: Act, nodes: &[NodeName], text: String) -> Self {
        let nodes = nodes.iter().take(NODES_MAX).map(ToString::to_string).collect();
        Self { act: act.into(), nodes, text, ..Self::default() }
    }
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
