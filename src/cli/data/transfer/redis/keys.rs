//! Scans one database after the other. It holds one page of keys and one round of values.

use std::io;
use std::mem::take;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use coterie_base::SmallMap;
use coterie_protocol::model::register::RegisterKey;

use super::fetch::{Fetcher, Found, Results, Wanted, scan_keys};
use super::resp::Reply;
use super::server::Server;
use super::survey::{Survey, select};
use crate::data::transfer::clock::Clock;
use crate::data::transfer::findings::ACCEPT_GAP;
use crate::data::transfer::options::{InputOptions, Loss};
use crate::data::transfer::record::{
    LineError, Parsed, Record, Register, SourcePosition, key_label,
};
use crate::data::transfer::skipped::Skipped;
use crate::data::transfer::source::{Remarks, Source};
use crate::support::term;

/// How often the keys of a page are read again if they change their type.
const RETYPES_MAX: u8 = 3;

/// The keys of a server.
pub struct Keys {
    fetcher: Fetcher,
    pub(super) survey: Survey,
    /// The number of keys found in each database whose scan has begun.
    seen: SmallMap<u8, u64>,
    database: u8,
    /// `None` once the current database has been scanned.
    cursor: Option<Bytes>,
    /// The keys of the current page, by how far they have come: `retyped` keys have changed their type and must be
    /// examined again, `wanted` keys await the read of their value, and `results` await the caller.
    retyped: Vec<Bytes>,
    wanted: Vec<Wanted>,
    results: Results,
    /// How often the current page's keys have been examined again.
    retypes: u8,
    /// It goes before each name, as a Redis library's key prefix does.
    prefix: Vec<u8>,
    skipped: Skipped,
    remarks: Remarks,
    /// Whether writes to the source during the scan are a note instead of an error.
    allows_changes: bool,
}

impl Keys {
    /// Connects, and refuses a server that cannot be copied whole.
    pub fn open(
        server: &Server,
        options: &InputOptions,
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
        let mut remarks = Remarks { notes: survey.notes(), ..Remarks::default() };
        if let keys @ 1.. = survey.field_ttls() {
            remarks.fail_unless(
                options.allow_loss.contains(&Loss::Expiry),
                format!(
                    "{} with TTLs on hash fields, which Coterie lacks",
                    term::count(keys, "key")
                ),
                "use --allow-loss expiry to copy those fields without expiry",
            );
        }
        Ok(Self {
            fetcher: Fetcher { clock: options.clock, connection, value_bytes_max },
            seen: SmallMap::new(),
            database: 0,
            cursor: None,
            retyped: Vec::new(),
            wanted: Vec::new(),
            results: Vec::new(),
            retypes: 0,
            prefix: options.prefix().to_vec(),
            skipped: Skipped { databases: survey.beyond.clone(), ..Skipped::default() },
            remarks,
            allows_changes: options.allow_incomplete,
            survey,
        })
    }

    /// Does the next round trips. Returns false at the end.
    fn advance(&mut self) -> io::Result<bool> {
        if !self.wanted.is_empty() {
            self.fetcher.read(&mut self.wanted, &mut self.results)?;
        } else if !self.retyped.is_empty() {
            self.retypes += 1;
            self.wanted = self.fetcher.examine(take(&mut self.retyped), &mut self.results)?;
        } else if let Some(cursor) = self.cursor.take() {
            self.scan(&cursor)?;
        } else if let Some(&database) = self.survey.databases.keys().nth(self.seen.len()) {
            self.seen.insert(database, 0);
            (self.database, self.cursor) = (database, Some("0".into()));
            // A user or a proxy without SELECT can still read database 0.
            if self.survey.only != Some(0)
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
        let (cursor, mut keys) = scan_keys(&mut self.fetcher.connection, cursor)?;
        (self.cursor, self.retypes) = (cursor, 0);
        let name_bytes_max = RegisterKey::NAME_BYTES_MAX.saturating_sub(self.prefix.len());
        for key in keys.extract_if(.., |key| key.len() > name_bytes_max) {
            *self.seen.entry(self.database).or_default() += 1;
            self.skipped.oversized_keys += 1;
            self.skipped.name_oversized(format!("{}: {}", self.place(), key_label(&key)));
        }
        self.wanted = self.fetcher.examine(keys, &mut self.results)?;
        Ok(())
    }

    /// Fails if the finished scan may have missed keys.
    fn verify(&mut self) -> io::Result<()> {
        let incomplete = |why: String| io::Error::other(format!("keys may be missing: {why}"));
        let after = Survey::of(&mut self.fetcher.connection, self.survey.only)
            .map_err(|error| incomplete(format!("the source failed its final check: {error}")))?;
        if self.survey.changes(&after) > 0 {
            let problem = "the source changed during the scan; stop its writers".to_owned();
            self.remarks.fail_unless(self.allows_changes, problem, ACCEPT_GAP);
        }
        self.survey.doubt(&after, &self.seen).map_or(Ok(()), |why| Err(incomplete(why)))
    }

    /// `None` if the key yields no record now.
    fn record(&mut self, key: Bytes, found: Found) -> Option<Parsed> {
        let failed = |why: &str| Some(Err(LineError(format!("{}: {why}", key_label(&key)))));
        if !matches!(found, Found::Gone | Found::Retyped) {
            *self.seen.entry(self.database).or_default() += 1;
        }
        match found {
            Found::Value { kind, stored, expires_ms } => {
                let register = Some(Register { database: self.database, kind });
                let name = [&self.prefix, &key[..]].concat();
                return Some(Ok(Record { expires_ms, register, ..Record::new(name, stored) }));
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
                return self.verify().map(|()| None);
            }
        }
    }

    fn clock(&self) -> Clock {
        self.fetcher.clock
    }

    fn place(&self) -> SourcePosition {
        SourcePosition { database: Some(self.database), ..SourcePosition::default() }
    }

    fn total(&self) -> Option<u64> {
        let total = self.survey.databases.values().copied().fold(0, u64::saturating_add);
        (total > 0).then_some(total)
    }

    fn is_in_doubt(&self) -> bool {
        !self.remarks.errors.is_empty()
    }

    fn finish(&mut self) -> Remarks {
        Remarks { skipped: Some(take(&mut self.skipped)), ..take(&mut self.remarks) }
    }
}
