//! The event loop, and the drivers that connect the real cores to the simulated parts.

mod admin_commands;
mod brain;
mod clients;
mod disks;
mod dispatch;
mod group_scans;
mod lifecycle;
mod listings;
mod multi_reads;
mod pipelines;
mod process;
mod queries;
mod registers;
mod remembered;
mod reports;
mod ring;
mod scans;
pub(super) mod state;
mod streams;
mod twin;
mod views;
mod witnesses;
