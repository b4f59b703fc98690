//! What a history keeps of the clients that move amounts within register groups.
//!
//! Each group is a bank with these items:
//!
//! ```text
//!   book/0 … book/4   the balances, which add up to TOTAL once the bank is open
//!   book/count        the number of transfers that took effect
//!   padding/NN        only in a run with backups: large values that never change
//!   receipt/ID        how often that transfer took effect
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::backups::{Backup, Restore};
use super::carts::Call;

pub const BOOK: &str = "book/";
pub const ACCOUNTS: [&str; 5] = ["book/0", "book/1", "book/2", "book/3", "book/4"];
pub const COUNT: &str = "book/count";
/// It sorts between the book and the receipts, and puts them several pages of a scan apart. Every
/// transfer writes both, so a backup that reads those pages at different times shows a mismatch.
pub const PADDING: &str = "padding/";
/// Together 5 MiB: a page has at most 768 KiB, and a proposer reads 4 MiB at a time.
pub const PADDING_ITEMS: usize = 80;
/// One transaction cannot write all of them. These come first, and the others when the bank opens.
pub const EARLY_PADDING_ITEMS: usize = 48;
pub const PADDING_BYTES: usize = 64 << 10;
pub const RECEIPTS: &str = "receipt/";
/// A bank's first transfer puts this into each account.
pub const OPENING_BALANCE: i64 = 1000;
pub const TOTAL: i64 = 5 * OPENING_BALANCE;

/// Each list is in the order in which its calls ended.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_field_names, reason = "the workload is named after its main request")]
pub struct Transfers {
    pub transfers: Vec<Transfer>,
    pub audits: Vec<Audit>,
    pub backups: Vec<Backup>,
    pub restores: Vec<Restore>,
}

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum TransferEvent {
    Transfer(Transfer),
    Audit(Audit),
    Backup(Backup),
    Restore(Restore),
}

/// One attempt at a transaction. It also increments [`COUNT`] and its own receipt.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Transfer {
    #[serde(flatten)]
    pub call: Call,
    /// The sort key of its receipt, which is unique in the run.
    pub receipt: String,
    /// What it adds to each account.
    pub amounts: BTreeMap<String, i64>,
    /// Whether it failed because a condition did not hold.
    pub conflict: bool,
}

/// A query of a bank's book.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Audit {
    #[serde(flatten)]
    pub call: Call,
    /// The values by sort key.
    pub book: BTreeMap<String, String>,
    /// Only the final audit reads these.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipts: Option<BTreeMap<String, String>>,
}

impl Transfers {
    pub fn push(&mut self, event: TransferEvent) {
        match event {
            TransferEvent::Transfer(transfer) => self.transfers.push(transfer),
            TransferEvent::Audit(audit) => self.audits.push(audit),
            TransferEvent::Backup(backup) => self.backups.push(backup),
            TransferEvent::Restore(restore) => self.restores.push(restore),
        }
    }
}

impl Transfer {
    /// Whether it creates the accounts.
    pub fn opens(&self) -> bool {
        self.amounts.len() == ACCOUNTS.len()
    }
}
