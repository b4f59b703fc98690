//! The commands that start, secure, change, repair and back up a cluster.
//!
//! A *register* is a linearizable key, in a key space of its own. Registers can change together in a transaction. A
//! backup is *torn* if it may hold half of one, *incomplete* if it may lack acknowledged writes, and *whole* if it is
//! neither. A *series* is a directory with one backup in each subdirectory.
//!
//! *Healing* is the automatic removal of a member that stays down. In a node's status, `home` marks the members of the
//! ring, as opposed to nodes that it has only discovered.

pub(crate) mod accept_rollback;
pub(crate) mod admin_commands;
pub(crate) mod backup;
pub(crate) mod backup_flaws;
pub(crate) mod backup_summary;
pub(crate) mod can_restart;
pub(crate) mod completions;
pub(crate) mod dev;
pub(crate) mod heal;
pub(crate) mod init;
pub(crate) mod local;
pub(crate) mod plan;
pub(crate) mod repair;
pub(crate) mod restore;
pub(crate) mod restore_target;
pub(crate) mod salvage;
pub(crate) mod security;
pub(crate) mod series;
pub(crate) mod serve;
pub(crate) mod zone_lookup;
