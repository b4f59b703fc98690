//! The kinds of faults that a scenario can name.

use std::fmt;

use serde::Deserialize;

/// What goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// SIGKILL, and a new start on the same data. Outside k3d, pods can only be stopped gracefully.
    Kill,
    /// All nodes die at once, and their disk loses what was not synced.
    PowerCut,
    /// The process stands still; its connections stand.
    Pause,
    /// Packets between some nodes are dropped.
    Partition,
    /// Packets between all nodes are delayed and lost.
    Network,
    /// A proxy holds back what the `sequence` clients send to one node, and delivers it after they have
    /// gone on, even if they have closed their connections.
    HoldPackets,
    /// No room is left on the disk.
    FullDisk,
    /// Clients fill every node's volume, the full nodes restart, and half of the data is deleted. It
    /// happens once.
    FillVolumes,
    /// The disk stalls.
    SlowDisk,
    /// The clock goes ahead or back, and is set right again.
    ClockJump,
    /// SIGKILL, and a new start on an empty disk.
    Wipe,
    /// A zone is cut off together with its clients, and then all its nodes are wiped. It happens once.
    ZoneLoss,
    /// Every node is asked to stop and started again, one after the other.
    RollingRestart,
    /// A rolling upgrade from the previous release, with a rollback. It happens once.
    Upgrade,
    /// A node that is no member is started, on an empty disk.
    Join,
    /// A member is told to leave, and ends by itself once it has handed over what it holds.
    Leave,
    /// A member is killed for good, and then force-removed.
    Remove,
    /// A member is killed for good. The others must remove it without a command.
    Die,
    /// Like `Die`, but the node then starts on its old data, and must rejoin without a command.
    ReturnLate,
    /// A zone is cut off from the others for longer than `heal_after`. It must keep its members.
    ZoneCut,
    /// A backup, during which a node is killed. It happens once, and is restored after the run.
    Backup,
    /// Two rolling restarts, from plaintext through permissive to enforced mode. It happens once.
    EnableSecurity,
    /// The certificates, the CA, the gossip key and the token are replaced without a restart.
    RotateSecrets,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "kill",
            Self::PowerCut => "power-cut",
            Self::Pause => "pause",
            Self::Partition => "partition",
            Self::Network => "network",
            Self::HoldPackets => "hold-packets",
            Self::FullDisk => "full-disk",
            Self::FillVolumes => "fill-volumes",
            Self::SlowDisk => "slow-disk",
            Self::ClockJump => "clock-jump",
            Self::Wipe => "wipe",
            Self::ZoneLoss => "zone-loss",
            Self::RollingRestart => "rolling-restart",
            Self::Upgrade => "upgrade",
            Self::Join => "join",
            Self::Leave => "leave",
            Self::Remove => "remove",
            Self::Die => "die",
            Self::ReturnLate => "return-late",
            Self::ZoneCut => "zone-cut",
            Self::Backup => "backup",
            Self::EnableSecurity => "enable-security",
            Self::RotateSecrets => "rotate-secrets",
        })
    }
}
