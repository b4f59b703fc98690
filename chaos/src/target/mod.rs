//! Where nodes run, and what can be done to them there: `chaos/README.md` has a table of it.
//!
//! What a target does to a node it also looks at: a fault that it cannot see take effect is told as
//! an error, and makes the run invalid.

mod backup_tool;
mod command;
mod disk;
mod docker;
mod ether;
mod forward;
mod interface;
mod kubernetes;
mod local;
#[cfg(test)]
mod loop_devices;
mod namespace;
mod netns;
mod ports;
mod power;
mod processes;
mod security_tool;
mod slow_io;
mod stall_syncs;
mod valkey;
mod volume;
mod wires;

pub use self::backup_tool::BackupTool;
pub use self::docker::Docker;
pub use self::interface::{Build, Plan, Target};
pub use self::kubernetes::Kubernetes;
pub use self::local::Local;
pub use self::netns::Netns;
pub use self::processes::{Place, Processes};
pub use self::security_tool::{CERTIFICATE_USER, TOKEN_USER};
pub use self::slow_io::SlowIo;
pub use self::valkey::Valkey;
