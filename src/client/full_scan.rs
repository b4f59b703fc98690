//! What a backup and an export read: the ordinary keys, and then the registers of every database.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use coterie_base::{item, register_item};
use coterie_proto::RegisterScanResponse;

use super::error::Error;
use super::handle::Client;
use super::partial::Gaps;
use super::registers;
use super::scan::{Scan, ScanOptions, ScanPage};

/// Without a prefix, the registers come in the order of their partitions and stored keys. With a
/// prefix, they come database by database, because a node can seek a prefix only within one.
#[doc(hidden)]
pub struct FullScan {
    /// `None` once all ordinary keys have been read.
    keys: Option<Scan>,
    /// `None` if no register can match the prefix.
    registers: Option<registers::Scan>,
    /// How many databases it scans one after another.
    databases: u8,
}

/// One page of a [`FullScan`]. The progress starts from 0 again with the registers.
#[doc(hidden)]
pub enum FullPage {
    Keys(ScanPage),
    /// Its values are in their stored form.
    Registers(RegisterScanResponse),
}

impl FullScan {
    /// Only the prefix and the consistency level apply to registers too.
    pub fn new(client: &Client, options: ScanOptions) -> Self {
        let prefix = Some(options.prefix.clone());
        // No register has a name that long, so such a prefix leaves only the ordinary keys.
        let prefix = prefix.filter(|it| it.len() <= register_item::NAME_BYTES_MAX);
        Self::with_registers(client, options, prefix, register_item::DATABASES)
    }

    /// The items of the group and of the register group with this name, whatever prefix `options` has.
    pub fn of_group(client: &Client, group: &[u8], options: ScanOptions) -> Self {
        let options = ScanOptions { prefix: item::group_prefix(group).into(), ..options };
        // Register groups exist only in database 0, so one database is enough.
        Self::with_registers(client, options, register_item::encode(group, b"").ok(), 1)
    }

    /// Scans the registers with `prefix` after the keys, or none without one.
    fn with_registers(
        client: &Client,
        options: ScanOptions,
        prefix: Option<Bytes>,
        databases: u8,
    ) -> Self {
        let registers = prefix.map(|prefix| {
            let mut scan = client.registers().scan(prefix).unsorted();
            scan.request.stored_values = true;
            scan.request.all_databases = scan.request.prefix.is_empty();
            scan.consistency = client.consistency(options.consistency);
            scan
        });
        let keys = Some(client.scan(ScanOptions { unsorted: true, ..options }));
        Self { keys, registers, databases }
    }

    /// Skips the ordinary keys, and continues after a page of registers. It needs an empty prefix.
    #[must_use]
    pub fn resume_registers(mut self, page_token: Bytes) -> Self {
        self.keys = None;
        if let Some(scan) = &mut self.registers {
            scan.request.page_token = page_token;
        }
        self
    }

    pub fn omit_register_values(&mut self) {
        self.registers = self.registers.take().map(registers::Scan::keys_only);
    }

    /// Makes both scans skip what is unreadable. Returns the gaps of each, which grow with each page.
    #[doc(hidden)]
    pub fn allow_partial(&mut self) -> [Arc<Mutex<Gaps>>; 2] {
        let keys = self.keys.as_mut().map(Scan::allow_partial);
        let registers =
            self.registers.as_mut().map(|it| it.partial.get_or_insert_default().gaps.clone());
        [keys, registers].map(Option::unwrap_or_default)
    }

    /// What the scan has said about register groups since the last call.
    pub fn take_group_report(&mut self) -> registers::GroupReport {
        self.registers.as_mut().map_or_default(|it| std::mem::take(&mut it.report))
    }

    /// The next page, or `None` at the end. After an error, another call continues the scan.
    #[doc(hidden)]
    pub async fn next(&mut self) -> Result<Option<FullPage>, Error> {
        if let Some(keys) = &mut self.keys
            && let Some(page) = keys.next().await?
        {
            return Ok(Some(FullPage::Keys(page)));
        }
        self.keys = None;
        let Some(scan) = &mut self.registers else { return Ok(None) };
        let Some(mut page) = scan.next_response().await? else { return Ok(None) };
        if !scan.request.all_databases {
            // Each database is a scan of its own. Progress is scaled so that all of them together run from 0 to the
            // total.
            let database = scan.request.database;
            let databases = u32::from(self.databases);
            page.partitions_done =
                (database * page.partitions_total + page.partitions_done) / databases;
            if page.page_token.is_empty() && database + 1 < databases {
                scan.start_next_database();
            }
        }
        Ok(Some(FullPage::Registers(page)))
    }
}
