//! What an export reads: the ordinary keys, and then the registers.

use std::sync::{Arc, Mutex};

use crate::backup::KeySpace;
use crate::client::{Client, Error, Gaps, RegisterPages, Scan, ScanOptions, ScanPage};
use crate::protocol::register::RegisterKey;
use crate::term;

pub struct Scans {
    keys: Option<Scan>,
    /// `None` if the prefix is longer than any register's key.
    registers: Option<RegisterPages>,
}

impl Scans {
    /// With `only_counts_registers`, their values are not read.
    pub fn new(client: &Client, options: ScanOptions, only_counts_registers: bool) -> Self {
        let registers = (options.prefix.len() <= RegisterKey::NAME_BYTES_MAX).then(|| {
            let options = ScanOptions { keys_only: only_counts_registers, ..options.clone() };
            client.register_pages(options, false)
        });
        Self { keys: Some(client.scan(options)), registers }
    }

    /// Makes both scans skip what is unreadable. Returns the gaps of each, which grow with each page.
    pub fn allow_partial(&mut self) -> [Arc<Mutex<Gaps>>; 2] {
        let keys = self.keys.as_mut().map(Scan::allow_partial);
        [keys, self.registers.as_mut().map(RegisterPages::allow_partial)]
            .map(Option::unwrap_or_default)
    }

    /// The next page, or `None` at the end. After an error, another call continues the scan.
    pub async fn next(&mut self) -> Result<Option<(KeySpace, ScanPage)>, Error> {
        if let Some(keys) = &mut self.keys
            && let Some(page) = keys.next().await?
        {
            return Ok(Some((KeySpace::Ordinary, page)));
        }
        self.keys = None;
        let Some(registers) = &mut self.registers else { return Ok(None) };
        let page = registers.next().await?;
        if page.is_none() && !registers.was_served() {
            term::note(format_args!(
                "warning: no registers were exported, because the nodes do not serve them"
            ));
            self.registers = None;
        }
        Ok(page.map(|page| (KeySpace::Registers, page)))
    }
}
