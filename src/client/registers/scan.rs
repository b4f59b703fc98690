//! Lists registers, from a stream of pages.
//!
//! A node can wrap the token of each page in two layers. The inner one lists the partitions that a partial scan has
//! skipped. The outer one *reports* the groups that the node could not show as of one instant.

use bytes::Bytes;
use coterie_base::register_item;
use coterie_proto::{
    GROUP_REPORTS, RegisterEntry, RegisterScanRequest, RegisterScanResponse, RegisterType,
    SCAN_CONSISTENCY,
};
use tonic::metadata::MetadataValue;
use tonic::{Code, Response, Status, Streaming};

use super::Registers;
use super::call::{Call, Kind, Sending};
use super::report::GroupReport;
use crate::error::Error;
use crate::link::Stub;
use crate::partial::Partial;
use crate::scan::{KeyOrder, spend};

/// A running scan. If it loses its node, it resumes on another.
#[derive(Debug)]
pub struct Scan {
    registers: Registers,
    /// Its page token is the position.
    pub(crate) request: RegisterScanRequest,
    /// The number of a consistency level. 0 is QUORUM.
    pub(crate) consistency: i32,
    /// If set, the scan settles for the replicas that answer instead of failing, and this collects the partitions that
    /// it has read incompletely or not at all. Only `FullScan::allow_partial` sets it.
    pub(crate) partial: Option<Partial>,
    stream: Option<Streaming<RegisterScanResponse>>,
    has_ended: bool,
    /// The reports of the pages so far.
    #[doc(hidden)]
    pub report: GroupReport,
    /// Whether the node of `stream` reports on groups. No node does at the consistency level ONE.
    gets_reports: bool,
}

/// A register that a scan found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// Its key.
    pub key: Bytes,
    /// Its value. It is empty with [`Scan::keys_only`], and for every type but a string.
    pub value: Bytes,
    /// `string`, or what a Redis client has stored: `hash`, `set`, `list` or `zset`. A type of a later
    /// release is `unknown`.
    pub type_name: &'static str,
    /// Its version.
    pub version: u64,
    /// When it expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
}

impl Registers {
    /// Lists the registers of database 0 with a prefix. Those without a hash tag come first, in key order. The others
    /// come partition by partition, as all do with an empty prefix.
    ///
    /// A scan is not a snapshot, and is not linearizable. It can show a write whose outcome is
    /// unknown, and that never takes effect. It shows each group and each hash tag as of one instant, or
    /// fails with the reason `GROUP_CHANGED`.
    #[must_use]
    pub fn scan(&self, prefix: impl Into<Bytes>) -> Scan {
        let request = RegisterScanRequest { prefix: prefix.into(), ..Default::default() };
        Scan {
            registers: self.clone(),
            request,
            consistency: 0,
            partial: None,
            stream: None,
            has_ended: false,
            report: GroupReport::default(),
            gets_reports: false,
        }
    }
}

impl Entry {
    /// Its group and its sort key, if it is an item of a [`Group`](super::Group). A scan for a group's
    /// name finds all its items.
    #[must_use]
    pub fn item(&self) -> Option<(Bytes, Bytes)> {
        register_item::decode(&self.key).map(|name| (name.group, name.sort))
    }
}

impl Scan {
    /// Leaves out the values. Call it before the first page.
    #[must_use]
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// Returns all registers in key order, within the bounds of `order`. Each is then read by itself, so an item of a
    /// group or a register with a hash tag fails the scan, unless it [may be torn](Self::allow_torn). Call it before
    /// the first page.
    #[must_use]
    pub fn in_key_order(mut self, order: KeyOrder) -> Self {
        self.request.key_order = Some(order);
        self
    }

    /// Ends after this many registers, in [key order](Self::in_key_order). Call it before the first page.
    #[must_use]
    pub fn limit(mut self, limit: u32) -> Self {
        self.request.limit = limit;
        self.request.key_order.get_or_insert_default();
        self
    }

    /// Returns the registers partition by partition, which is several times faster for very many. Call it before the
    /// first page.
    #[must_use]
    pub fn unsorted(mut self) -> Self {
        self.request.unsorted = true;
        self
    }

    /// Continues a scan with the same prefix and order from its [`Scan::page_token`]. Call it before the first page.
    #[must_use]
    pub fn resume(mut self, page_token: Bytes) -> Self {
        self.request.page_token = page_token;
        self
    }

    /// The position after the last page. It is empty at the start, and once no register is left.
    #[must_use]
    pub fn page_token(&self) -> &Bytes {
        &self.request.page_token
    }

    /// Goes on if it cannot show a group or hash tag as of one instant, so the result may show half of a
    /// transaction. [`Scan::changed_groups`] names such groups.
    #[must_use]
    pub fn allow_torn(mut self) -> Self {
        self.request.allow_torn = true;
        self
    }

    /// The groups so far that may not be shown as of one instant, because their snapshot was lost or their restore
    /// is unfinished.
    pub fn changed_groups(&self) -> impl Iterator<Item = &Bytes> {
        self.report.changed.iter()
    }

    /// Includes the values of collections. Call it before the first page.
    #[doc(hidden)]
    #[must_use]
    pub fn stored_values(mut self) -> Self {
        self.request.stored_values = true;
        self
    }

    /// Lists another Redis database than 0. Call it before the first page.
    #[doc(hidden)]
    #[must_use]
    pub fn in_database(mut self, database: u8) -> Self {
        self.request.database = database.into();
        self
    }

    /// The next page, which may be empty. `None` at the end.
    ///
    /// # Errors
    /// See [`Error`]. The next call then resumes the scan, unless the reason is `GROUP_CHANGED` or
    /// `GROUP_RESTORING`.
    pub async fn next(&mut self) -> Result<Option<Vec<Entry>>, Error> {
        let entry = |RegisterEntry { key, value, version, expires_ms, r#type, .. }| Entry {
            key,
            value,
            type_name: type_name(r#type),
            version,
            expires_ms: (expires_ms != 0).then_some(expires_ms),
        };
        let page = self.next_response().await?;
        // The report keeps what earlier pages have said, so every later call fails too.
        if self.report.is_torn() && !self.request.allow_torn {
            let (reason, why) = if self.report.has_closed {
                ("GROUP_RESTORING", "its restore has not finished")
            } else {
                ("GROUP_CHANGED", "its snapshot was lost")
            };
            let message = format!(
                "the scan cannot show a register group or hash tag as of one instant, because {why}; \
                 to accept half of a transaction, use `Scan::allow_torn()`"
            );
            return Err(Error::concluded(Code::FailedPrecondition, reason, message));
        }
        Ok(page.map(|page| page.entries.into_iter().map(entry).collect()))
    }

    pub(crate) async fn next_response(&mut self) -> Result<Option<RegisterScanResponse>, Error> {
        if self.has_ended {
            return Ok(None);
        }
        let mut page = match self.continue_stream().await {
            Some(page) => page,
            None => self.open_stream().await?,
        };
        // Each `on_page` records one layer of the page's token, and replaces the token with what that layer wraps. The
        // report is the outer layer, so it must come first. Only the bare token tells whether the scan has ended, and
        // can resume it.
        let reported = self.report.on_page(&mut page, self.gets_reports);
        reported.map_err(|status| Error::from_status(status, "", false))?;
        if let Some(partial) = &self.partial {
            partial
                .on_page(&mut page.page_token, page.partitions_total)
                .map_err(|status| Error::from_status(status, "", false))?;
        }
        self.has_ended =
            page.page_token.is_empty() || spend(&mut self.request.limit, page.entries.len());
        self.request.page_token = page.page_token.clone();
        Ok(Some(page))
    }

    /// After the end, starts again in the next database.
    pub(crate) fn start_next_database(&mut self) {
        self.request.database += 1;
        (self.stream, self.has_ended) = (None, false);
    }

    /// A failure is not reported, because a new stream will meet it again if it lasts.
    async fn continue_stream(&mut self) -> Option<RegisterScanResponse> {
        let mut stream = self.stream.take()?;
        let page = next_page(&mut stream, &self.request.page_token);
        let page = tokio::time::timeout(self.registers.timeout, page).await.ok()?.ok()?;
        self.stream = Some(stream);
        Some(page)
    }

    async fn open_stream(&mut self) -> Result<RegisterScanResponse, Error> {
        let (message, consistency, is_partial) =
            (&self.request, self.consistency, self.partial.is_some());
        let send = |mut stub: Stub, mut request: Sending| async move {
            request.metadata_mut().insert(SCAN_CONSISTENCY, consistency.into());
            request.metadata_mut().insert(GROUP_REPORTS, MetadataValue::from_static("true"));
            if is_partial {
                Partial::request(request.metadata_mut());
            }
            let (metadata, mut stream, extensions) =
                stub.scan(request.map(|_| message.clone())).await?.into_parts();
            if is_partial {
                Partial::check_response(&metadata)?;
            }
            let page = next_page(&mut stream, &message.page_token).await?;
            Ok(Response::from_parts(metadata.clone(), (metadata, stream, page), extensions))
        };
        let (metadata, stream, page) =
            Call::throttled(&self.registers, "coterie.v1.Registers/Scan", Kind::Scan, send).await?;
        (self.stream, self.gets_reports) = (Some(stream), metadata.contains_key(GROUP_REPORTS));
        Ok(page)
    }
}

pub(super) fn type_name(number: i32) -> &'static str {
    match RegisterType::try_from(number) {
        Ok(RegisterType::String) => "string",
        Ok(RegisterType::Hash) => "hash",
        Ok(RegisterType::Set) => "set",
        Ok(RegisterType::List) => "list",
        // The released enum cannot gain a variant.
        Err(_) if number == 4 => "zset",
        Err(_) => "unknown",
    }
}

/// Skips responses that make no progress, so that a scan that is stuck times out.
async fn next_page(
    stream: &mut Streaming<RegisterScanResponse>,
    position: &Bytes,
) -> Result<RegisterScanResponse, Status> {
    while let Some(page) = stream.message().await? {
        if page.page_token.is_empty() || page.page_token != position || !page.entries.is_empty() {
            return Ok(page);
        }
    }
    Err(Status::unavailable("the scan ended before its last page"))
}
