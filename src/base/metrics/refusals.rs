//! Why the Redis port refuses commands.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A transaction or MSET over several keys, or a read of several that keep changing.
    NonAtomic,
    /// A script or WATCH over several keys.
    SeveralKeys,
    CrossSlot,
    /// A command on data, an option or a feature of scripts.
    Unsupported,
    /// Any other command. Libraries probe with those.
    UnknownCommand,
    /// Also a collection at its size limit.
    ValueSize,
    ScriptTime,
    Upgrade,
    SlotsChanged,
    Memory,
    Overloaded,
    DiskFull,
    /// Mostly a fixed limit.
    Other,
}

impl Reason {
    pub(super) const ALL: [Self; 13] = [
        Self::NonAtomic,
        Self::SeveralKeys,
        Self::CrossSlot,
        Self::Unsupported,
        Self::UnknownCommand,
        Self::ValueSize,
        Self::ScriptTime,
        Self::Upgrade,
        Self::SlotsChanged,
        Self::Memory,
        Self::Overloaded,
        Self::DiskFull,
        Self::Other,
    ];

    pub fn label(self) -> &'static str {
        self.describe().0
    }

    /// The setting that would let the command run.
    pub fn setting(self) -> Option<&'static str> {
        self.describe().1
    }

    fn describe(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::NonAtomic => ("non_atomic", Some("redis.allow_non_atomic")),
            Self::SeveralKeys => ("several_keys", None),
            Self::CrossSlot => ("cross_slot", None),
            Self::Unsupported => ("unsupported", None),
            Self::UnknownCommand => ("unknown_command", None),
            Self::ValueSize => ("value_size", Some("limits.value_bytes")),
            Self::ScriptTime => ("script_time", Some("redis.script_time")),
            Self::Upgrade => ("upgrade", Some("upgrade.max_feature_level")),
            Self::SlotsChanged => ("slots_changed", None),
            Self::Memory => ("memory", Some("memory.budget")),
            Self::Overloaded => ("overloaded", Some("limits.in_flight")),
            Self::DiskFull => ("disk_full", Some("storage.min_free")),
            Self::Other => ("other", None),
        }
    }
}
