//! Whether a directory that already holds a cluster can be started with another number of nodes.
//!
//! The nodes of a local cluster are all initial members, so extra ones would wait forever for a
//! bootstrap that is over. Too few have no quorum. Both are refused before anything is written.

use anyhow::bail;
use coterie_base::SmallSet;
use coterie_base::text::count;
use coterie_node::config::Config;
use coterie_store::DataDirectory;

use super::plan::{NODES_MAX, Plan};

impl Plan {
    /// Checks the number of nodes against the cluster in the directory. Returns a warning if some
    /// of its nodes would not be started.
    ///
    /// # Errors
    /// If the cluster cannot run with this number of nodes.
    pub fn check_size(&self) -> anyhow::Result<Option<String>> {
        let Some(existing) = self.existing_nodes() else { return Ok(None) };
        let (nodes, dir) = (self.nodes, self.dir.display());
        if nodes == existing {
            return Ok(None);
        }
        // Fewer nodes can run if they are a majority. Their configuration is written again with a replication factor
        // that depends on their number, so that factor must stay the same.
        let same_replicas = Self { nodes: existing, ..self.clone() }.replicas() == self.replicas();
        if nodes < existing && nodes > existing / 2 && same_replicas {
            let warning =
                format!("Warning: starting only {nodes} of the {existing} nodes in {dir}.");
            return Ok(Some(warning));
        }
        bail!(
            "{dir} holds a {existing}-node cluster, and `coterie local` cannot resize it to \
             {nodes}. Use --nodes {existing}, or create a new cluster in another directory with \
             --data"
        )
    }

    /// Sets the number of zones. It is fixed at bootstrap, so an existing cluster keeps its own.
    pub(crate) fn set_zones(&mut self, asked: Option<u16>) -> anyhow::Result<()> {
        self.zones = asked.unwrap_or(0);
        let Some(nodes) = self.existing_nodes() else { return Ok(()) };
        let load = |node| Config::load(&[self.dir.join(format!("node-{node}.toml"))], [], &[]).ok();
        let zones: SmallSet<String> = (0..nodes).filter_map(load).map(|it| it.node.zone).collect();
        self.zones = u16::try_from(zones.iter().filter(|zone| !zone.is_empty()).count())?;
        anyhow::ensure!(
            asked.is_none_or(|asked| asked == self.zones),
            "{} holds a cluster with {}. Omit --zones, or choose another directory with --data",
            self.dir.display(),
            count(self.zones.into(), "zone")
        );
        Ok(())
    }

    /// The size of the cluster in the directory, or `None` if no node has data there.
    fn existing_nodes(&self) -> Option<u16> {
        let data = |index: u16| self.dir.join(format!("node-{index}"));
        let is_member = |index| matches!(DataDirectory::noted_cluster(&data(index)), Ok(Some(_)));
        (0..NODES_MAX).find(|&index| data(index).exists())?;
        let members = (0..NODES_MAX).rfind(|&index| is_member(index)).map_or(0, |last| last + 1);
        if members >= self.nodes {
            return Some(members);
        }
        // The last nodes may have been wiped, so the previous run's configuration counts too.
        let previous = Config::load(&[self.dir.join("node-0.toml")], [], &[]);
        // Loading derives the initial members, `founders`, from the file's `bootstrap.expect`.
        let previous = previous.map_or(0, |settings| settings.bootstrap.founders.len());
        Some(members.max(u16::try_from(previous).unwrap_or(0))).filter(|&nodes| nodes > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::cluster::plan::Durability;

    /// Checks `nodes` against a directory that was made with `made` nodes, of which `kept` still
    /// have their data.
    fn check(made: u16, kept: usize, nodes: u16) -> Result<Option<String>, String> {
        let dir = tempfile::tempdir().unwrap();
        let plan = |nodes| Plan::new(nodes, dir.path().into(), 7400, Durability::Fsync).unwrap();
        plan(made).write_configs().unwrap();
        for place in &plan(made).places()[..kept] {
            std::fs::create_dir(&place.data).unwrap();
            DataDirectory::note_cluster(&place.data, "local").unwrap();
        }
        plan(nodes).check_size().map_err(|error| error.to_string())
    }

    #[test]
    fn more_nodes_or_too_few_are_refused() {
        for (made, nodes) in [(1, 3), (1, 2), (3, 5), (3, 1), (3, 2), (6, 3)] {
            let error = check(made, made.into(), nodes).unwrap_err();
            assert!(error.contains(&format!("Use --nodes {made},")), "{error}");
        }
    }

    #[test]
    fn the_same_size_runs_and_a_majority_runs_with_a_warning() {
        assert_eq!(check(3, 3, 3), Ok(None));
        assert!(check(5, 5, 3).unwrap().unwrap().contains("only 3 of the 5 nodes"));
    }

    #[test]
    fn wiped_nodes_do_not_prevent_a_start() {
        assert_eq!(check(3, 2, 3), Ok(None));
        assert_eq!(check(1, 0, 3), Ok(None));
    }
}
