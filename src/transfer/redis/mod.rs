//! `import --from-redis`: the keys of a running Redis or Valkey server, as records.
//!
//! It scans one database after the other, and holds one page of keys and one round of values.

mod fetch;
mod resp;
mod server;
mod survey;
mod url;

use std::io;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;

use self::fetch::{Fetcher, Found, Results, Wanted, scan_page};
use self::resp::{Bounds, Reply};
pub use self::server::{PASSWORD_VARIABLE, Server};
use self::survey::{Survey, select};
pub use self::url::{Url, split_scheme};
use super::record::{LineError, Parsed, Place, Record, Register, key_label};
use super::skipped::Skipped;
use super::source::{Remarks, Source};
use crate::protocol::register::RegisterKey;

/// A page of this many keys takes the server about a millisecond.
const PAGE_KEYS: &[u8] = b"1000";
/// One more byte of a key shows that it is too long.
const PAGE_BOUNDS: Bounds = Bounds { each: RegisterKey::NAME_BYTES_MAX + 1, total: 256 << 20 };
/// How often the keys of a page are read again if they change their type.
const RETYPES_MAX: u8 = 3;

/// The keys of a server.
pub struct Keys {
    fetcher: Fetcher,
    /// The databases after the current one.
    databases: std::vec::IntoIter<(u8, Option<u64>)>,
    database: u8,
    /// Whether the connection may have left database 0.
    must_select: bool,
    /// `None` once the current database has been scanned.
    cursor: Option<Bytes>,
    /// The keys of the current page, by how far they have come.
    retyped: Vec<Bytes>,
    wanted: Vec<Wanted>,
    results: Results,
    retypes: u8,
    total: Option<u64>,
    skipped: Skipped,
    warnings: Vec<String>,
}

impl Keys {
    /// Connects, and refuses a server that cannot be copied whole.
    pub fn open(
        server: &Server,
        value_bytes_max: usize,
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        let open = || {
            let mut connection = server.connect(timeout)?;
            anyhow::Ok((Survey::of(&mut connection, server.url.database)?, connection))
        };
        let (survey, connection) = open().with_context(|| {
            format!(
                "cannot read the Redis server at {}; nothing was imported",
                server.url.address()
            )
        })?;
        let total =
            survey.databases.iter().try_fold(0_u64, |sum, (_, size)| sum.checked_add((*size)?));
        Ok(Self {
            fetcher: Fetcher { connection, value_bytes_max },
            total,
            databases: survey.databases.into_iter(),
            database: 0,
            must_select: server.url.database != Some(0),
            cursor: None,
            retyped: Vec::new(),
            wanted: Vec::new(),
            results: Vec::new(),
            retypes: 0,
            skipped: Skipped {
                databases: survey.beyond.into_iter().collect(),
                ..Skipped::default()
            },
            warnings: survey.warnings,
        })
    }

    /// Does the next round trips. Returns false at the end.
    fn advance(&mut self) -> io::Result<bool> {
        if !self.wanted.is_empty() {
            self.fetcher.read(&mut self.wanted, &mut self.results)?;
        } else if !self.retyped.is_empty() {
            self.retypes += 1;
            self.wanted =
                self.fetcher.examine(std::mem::take(&mut self.retyped), &mut self.results)?;
        } else if let Some(cursor) = self.cursor.take() {
            self.scan(&cursor)?;
        } else if let Some((database, _)) = self.databases.next() {
            (self.database, self.cursor) = (database, Some("0".into()));
            if self.must_select
                && let Reply::Error(error) = select(&mut self.fetcher.connection, database.into())?
            {
                return Err(io::Error::other(format!("the server refused SELECT: {error}")));
            }
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn scan(&mut self, cursor: &[u8]) -> io::Result<()> {
        let command = [b"SCAN", cursor, b"COUNT", PAGE_KEYS];
        let (cursor, mut keys) = scan_page(self.fetcher.connection.call(&command, PAGE_BOUNDS)?)?;
        (self.cursor, self.retypes) = ((cursor != "0").then_some(cursor), 0);
        for key in keys.extract_if(.., |key| key.len() > RegisterKey::NAME_BYTES_MAX) {
            self.skipped.oversized_keys += 1;
            self.skipped.name_oversized(format!("{}: {}", self.place(), key_label(&key)));
        }
        self.wanted = self.fetcher.examine(keys, &mut self.results)?;
        Ok(())
    }

    /// `None` if the key yields no record now.
    fn record(&mut self, key: Bytes, found: Found) -> Option<Parsed> {
        let failed = |why: &str| Some(Err(LineError(format!("{}: {why}", key_label(&key)))));
        match found {
            Found::Value { kind, stored, expires_ms } => {
                let register = Some(Register { database: self.database, kind });
                return Some(Ok(Record { expires_ms, register, ..Record::new(key, stored) }));
            }
            Found::Failed(error) => return failed(&error),
            Found::Retyped if self.retypes >= RETYPES_MAX => {
                return failed("its type keeps changing");
            }
            Found::Retyped => self.retyped.push(key),
            Found::Gone => {}
            Found::Unsupported(name) => *self.skipped.types.entry(name).or_default() += 1,
            Found::Oversized => {
                self.skipped.oversized_values += 1;
                self.skipped.name_oversized(format!("{}: {}", self.place(), key_label(&key)));
            }
        }
        None
    }
}

impl Source for Keys {
    fn next(&mut self) -> io::Result<Option<Parsed>> {
        loop {
            while let Some((key, found)) = self.results.pop() {
                if let Some(parsed) = self.record(key, found) {
                    return Ok(Some(parsed));
                }
            }
            if !self
                .advance()
                .map_err(|error| io::Error::other(format!("cannot read from Redis: {error}")))?
            {
                return Ok(None);
            }
        }
    }

    fn place(&self) -> Place {
        Place { database: Some(self.database), ..Place::default() }
    }

    fn total(&self) -> Option<u64> {
        self.total
    }

    fn finish(self) -> Remarks {
        Remarks { warnings: self.warnings, skipped: Some(self.skipped) }
    }
}
