//! The cluster feature level, and the capabilities that each level enables.
//!
//! Code asks whether a level supports a named capability. Only the table
//! in this file knows the numbers, and only the upgrade protocol compares them.

use std::fmt;

/// A set of formats that every member of a cluster can read. A cluster's level never falls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FeatureLevel(pub u16);

/// Defines [`Capability`] from a table of levels, in ascending order.
macro_rules! capabilities {
    ($($level:literal => { $($(#[$doc:meta])* $name:ident,)* })*) => {
        /// A message, stored format or behaviour that a node may use only if every member supports it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Capability {
            $($($(#[$doc])* $name,)*)*
        }

        impl Capability {
            #[cfg(test)]
            const ALL: &[Self] = &[$($(Self::$name,)*)*];

            /// The lowest level that supports it.
            pub(crate) const fn level(self) -> FeatureLevel {
                match self {
                    $($(Self::$name)|* => FeatureLevel($level),)*
                }
            }
        }
    };
}

// Released builds have fixed the level of each released capability.
capabilities! {
    1 => {
        /// Record format 2, in which siblings name the requests that they replace, and the reply to a
        /// forwarded write that says that it was unchecked.
        WriteHistory,
    }
    2 => {
        /// The read before a write asks for a digest.
        DigestReads,
        /// Peer messages share frames.
        SharedFrames,
        /// Scans send prefix probes and filters.
        ScanFilters,
    }
    3 => {
        /// Register partitions, the messages about them, and the first Redis commands.
        Registers,
    }
    4 => {
        /// Requests to peers carry the size of the largest record that they may handle.
        Allowances,
        /// Nodes tell each other the cluster time, and set expiry times by it.
        ClusterTime,
        /// The Redis commands that came after the first set, also in scripts.
        ExtendedCommands,
        /// The register operation that raises a partition's ballots after a restore.
        Fencing,
        /// Record format 3, in which an expired value has lost its bytes.
        FreedValues,
        /// Forwarded writes carry `replication.min_zones`.
        MinZones,
        /// A coordinator offers a write to the other replicas instead of reading first.
        Offers,
        /// Nodes relay Redis messages and scripts.
        PubSub,
        /// An acceptor confirms a register read with its promise.
        ReadConfirmations,
        /// Replicas bound the size of scan pages, so a scan may fetch several ahead.
        ScanReadAhead,
        /// Nodes announce register traffic, so that their peers open sessions in advance.
        SessionWarming,
        /// Replicas compare register partitions by their roots, and report corrected trees.
        SettledPartitions,
        /// Nodes measure each other's speed with heartbeats.
        SlowNodeDetection,
        /// Registers that hold sorted sets.
        SortedSets,
    }
    5 => {
        /// One message opens the sessions of many lanes, and measures the round trip.
        BatchedSessions,
        /// Changes to Merkle trees are stored with their records.
        ChangeLog,
        /// The Redis cluster port, whose slot map needs every node's announcement.
        ClusterPort,
        /// The stored index of tombstones and expiry times.
        DueIndex,
        /// Nodes copy their data before every member has acknowledged a ring change.
        EarlyCopy,
        /// Members that do not replicate a partition confirm its GC rounds through a relay.
        GcRelay,
        /// Each node pings a few peers, and heartbeats spread its reports.
        HeartbeatGossip,
        /// Range reads, which can go in reverse, and hedge and repair like a Get.
        RangeQueries,
        /// Anti-entropy searches recently changed keys first.
        RecentKeySearch,
        /// Pipelined Redis commands reserve their places at the proposers.
        Reservations,
        /// A node that shuts down closes its sessions for ordinary keys.
        SessionClosing,
        /// Idle peer streams carry no keep-alives.
        SilentStreams,
        /// Membership gossip omits healthy members.
        SparseMembership,
        /// A partition's first replica drives its GC, so that all nodes share that work.
        SpreadGc,
        /// Replicas send their time, and a node tells only a cluster time that it can vouch for.
        TimeChecks,
        /// Nodes ask each other for hot keys, large keys and slow requests.
        Top,
    }
    6 => {
        /// Redis messages name those that precede them, so that a paused node can deliver them in order.
        CausalMessages,
        /// A full replica marks a partition that it cannot receive as lost, and tells the sender.
        DeferredCopies,
        /// Membership log entries carry notes, with which the cluster replaces dead members.
        Healing,
        /// Replicas accept the unsent writes of a removed node before it joins again.
        LateDelivery,
        /// The membership log travels in pages, and has no limit.
        LogPages,
        /// A proposer undoes a script that publishes out of order, and reports that.
        PublishReports,
        /// Proposers send the kind and the reason of a Redis refusal as codes.
        RefusalCodes,
        /// Redis messages on sharded channels.
        ShardChannels,
        /// Transactions and queries on the registers of one slot, and the journal that they store.
        Transactions,
    }
    7 => {
        /// Queries of a whole snapshot, and transactions with ranges, bounds on counters or many keys.
        GroupSnapshots,
    }
}

impl FeatureLevel {
    /// The formats of the first release, which does not announce a level.
    pub(crate) const BASE: Self = Self(0);
    /// The level of the previous release, and the lowest at which this build serves.
    pub const OLDEST: Self = Self(7);
    /// The highest level that this build supports.
    pub const NEWEST: Self = Self(7);

    /// A level from a node's report, where it is a wider number.
    pub(crate) fn reported(number: u32) -> Self {
        Self(u16::try_from(number).unwrap_or(u16::MAX))
    }

    pub(crate) fn supports(self, capability: Capability) -> bool {
        self >= capability.level()
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cells of the rows that start with a level, in a section of the manual's page on upgrades.
    fn documented(heading: &str) -> Vec<Vec<&'static str>> {
        let (_, section) = include_str!("../../docs/upgrades.md").split_once(heading).unwrap();
        let lines = section.lines().take_while(|line| !line.starts_with('#'));
        let rows = lines.filter_map(|line| line.strip_prefix("| "));
        rows.filter(|row| row.starts_with(|c: char| c.is_ascii_digit()))
            .map(|row| row.split(" | ").collect())
            .collect()
    }

    #[test]
    fn the_levels_ascend_without_a_gap() {
        let mut levels: Vec<u16> = Capability::ALL.iter().map(|it| it.level().0).collect();
        levels.dedup();
        assert_eq!(levels, (1..=FeatureLevel::NEWEST.0).collect::<Vec<_>>());
    }

    #[test]
    fn the_manual_lists_every_capability_at_its_level() {
        // The manual writes `ChangeLog` as "Change log".
        let letters = |name: &str| name.to_lowercase().replace([' ', '-', '/'], "");
        let rows = documented("## Capabilities\n");
        let in_manual = rows.iter().map(|row| format!("{} {}", row[0], letters(row[1])));
        let in_code = Capability::ALL
            .iter()
            .map(|it| format!("{} {}", it.level(), letters(&format!("{it:?}"))));
        assert_eq!(in_manual.collect::<Vec<_>>(), in_code.collect::<Vec<_>>());
    }

    #[test]
    fn the_manual_lists_the_formats_of_every_level() {
        let levels = documented("## Formats\n").into_iter().map(|row| row[0].parse().unwrap());
        assert_eq!(levels.collect::<Vec<u16>>(), (0..=FeatureLevel::NEWEST.0).collect::<Vec<_>>());
    }
}
