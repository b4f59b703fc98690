//! The state of the server before and after a scan, which shows whether the scan saw every key.

use std::io;

use anyhow::{bail, ensure};
use bytes::Bytes;
use coterie_base::SmallMap;
use coterie_protocol::model::register::RegisterKey;

use super::fetch::scan_keys;
use super::info::Info;
use super::resp::{Bounds, Connection, Reply};
use crate::support::term;

/// A server that accepts this database probably ignores SELECT, and shows the same keys in each.
const DATABASES_MAX: u16 = 10_000;
/// These can take a key out of a scan's way.
const MOVING_COMMANDS: [&str; 6] = ["flushall", "flushdb", "swapdb", "move", "rename", "renamenx"];
const ADVICE: &str = "to copy only database 0, end the URL with /0";

/// The databases of a server.
pub struct Survey {
    pub info: Info,
    /// The database that the URL names.
    pub only: Option<u8>,
    /// The reported size of each database to copy. Some servers report 0 although they have keys.
    pub databases: SmallMap<u8, u64>,
    /// The same for those that have keys, but a number that Coterie lacks.
    pub beyond: SmallMap<u16, u64>,
    /// Whether SCAN and DBSIZE both leave out keys that the user may not read.
    hides_keys: bool,
}

impl Survey {
    /// Looks at one database, or at all. It leaves any of them selected.
    pub fn of(connection: &mut Connection, only: Option<u8>) -> anyhow::Result<Self> {
        let info = Info::of(connection)?;
        info.check()?;
        ensure!(
            only.is_some() || matches!(select(connection, DATABASES_MAX)?, Reply::Error(_)),
            "it accepts any database number; {ADVICE}"
        );
        // Coterie's INFO has only estimates, and its empty key needs a role without a prefix.
        let is_coterie = info.get("server_name") == "coterie";
        let mut listed = if is_coterie { SmallMap::new() } else { info.parts::<u16>("db", "keys") };
        let hides_keys = is_coterie
            && matches!(connection.call(&[b"TYPE", b""], Bounds::SMALL)?,
                Reply::Error(error) if error.starts_with("NOPERM"));
        let (mut databases, mut beyond) = (SmallMap::new(), SmallMap::new());
        for number in only.map_or(0..DATABASES_MAX, |it| it.into()..u16::from(it) + 1) {
            // A user or a proxy without SELECT can still read database 0.
            if only != Some(0)
                && let Reply::Error(error) = select(connection, number)?
            {
                let is_past_the_last = error.contains("range") || error.contains("invalid DB");
                // The refusal marks the end only if some database could be selected, and INFO lists no further one with
                // keys.
                if is_past_the_last && !databases.is_empty() && listed.is_empty() {
                    break;
                }
                bail!("cannot select database {number}: {error}; {ADVICE}");
            }
            let mut size = listed.remove(&number).unwrap_or(0);
            if let Reply::Integer(keys @ 1..) = connection.call(&[b"DBSIZE"], Bounds::SMALL)? {
                size = size.max(keys.unsigned_abs());
            }
            if let Some(number) =
                u8::try_from(number).ok().filter(|it| *it < RegisterKey::DATABASES)
            {
                databases.insert(number, size);
            } else {
                beyond.insert(number, if size > 0 { size } else { count_keys(connection)? });
            }
        }
        beyond.retain(|_, size| *size > 0);
        Ok(Self { info, only, databases, beyond, hides_keys })
    }

    /// Why a scan between this survey and `after` may have missed keys. `seen` has its counts.
    pub fn doubt(&self, after: &Self, seen: &SmallMap<u8, u64>) -> Option<String> {
        let (old, new) = (&self.info, &after.info);
        if let Some(why) = old.staleness().or(new.staleness()) {
            return Some(why.to_owned());
        }
        if self.hides_keys {
            return Some("the source hides the keys outside the user's prefixes".to_owned());
        }
        // A proxy can keep the connection open through these.
        let differs = |name: &str| old.get(name) != new.get(name);
        if differs("run_id") || differs("role") || (new.is_replica() && differs("master_replid")) {
            return Some("the source restarted or failed over during the scan".to_owned());
        }
        let calls = |info: &Info, name: &str| info.part(&format!("cmdstat_{name}"), "calls");
        if let Some(name) = MOVING_COMMANDS.into_iter().find(|it| calls(new, it) > calls(old, it)) {
            return Some(format!("the source ran {} during the scan", name.to_uppercase()));
        }
        // SCAN skips expired keys. A master also deletes them, unless it is paused.
        let counts_expired = new.is_replica() || calls(new, "client|pause") > 0;
        // The scan must have found the smaller of a database's two sizes, less the keys that may have expired or
        // changed in between.
        self.databases.iter().find_map(|(number, before)| {
            let seen = seen.get(number).copied().unwrap_or(0);
            let left = *after.databases.get(number).unwrap_or(before).min(before);
            // Without command statistics, a flush shows only as a drop in size.
            let size = if calls(new, "scan") == 0 && left < before / 2 { *before } else { left };
            let expired =
                if counts_expired { new.part(&format!("db{number}"), "expires") } else { 0 };
            (seen < size.saturating_sub(expired).saturating_sub(self.changes(after))).then(|| {
                let keys = term::count(size, "key");
                format!(
                    "database {number} reports {keys}, but the scan found {}",
                    term::grouped(seen)
                )
            })
        })
    }

    /// About how many writes and evictions there were between the surveys.
    pub fn changes(&self, after: &Self) -> u64 {
        let change = |name: &str| self.info.number(name).abs_diff(after.info.number(name));
        // A save resets the count of writes.
        let writes = "rdb_changes_since_last_save";
        let writes = change(writes).min(after.info.number(writes));
        writes.saturating_add(change("evicted_keys"))
    }

    /// The number of keys with TTLs on hash fields, which Redis and Valkey name differently.
    pub fn field_ttls(&self) -> u64 {
        let counts = self.databases.keys().flat_map(|number| {
            ["subexpiry", "keys_with_volatile_items"]
                .map(|it| self.info.part(&format!("db{number}"), it))
        });
        counts.fold(0, u64::saturating_add)
    }

    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.info.get("role").is_empty() {
            notes.push("the source does not say whether it is a replica".to_owned());
        }
        for (number, keys) in self.info.parts::<u16>("db", "keys") {
            if self.only.is_some_and(|only| u16::from(only) != number) {
                let keys = term::count(keys, "key");
                notes.push(format!("the URL leaves out database {number}, which has {keys}"));
            }
        }
        notes
    }
}

pub fn select(connection: &mut Connection, database: u16) -> io::Result<Reply> {
    connection.call(&[b"SELECT", database.to_string().as_bytes()], Bounds::SMALL)
}

fn count_keys(connection: &mut Connection) -> io::Result<u64> {
    let (mut count, mut cursor) = (0, Some(Bytes::from("0")));
    while let Some(current) = cursor {
        let (next, keys) = scan_keys(connection, &current)?;
        (count, cursor) = (count + keys.len() as u64, next);
    }
    Ok(count)
}
