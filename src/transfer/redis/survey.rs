//! What an import finds out about the server before it copies anything.

use anyhow::{bail, ensure};

use super::resp::{Bounds, Connection, Reply};
use crate::protocol::register::RegisterKey;
use crate::term;

/// Ends the search on a server that accepts any database.
const DATABASES_MAX: u16 = 10_000;

/// The databases of a server.
#[derive(Default)]
pub struct Survey {
    /// The number and the size of each database to copy, in ascending order. A size may be unknown.
    pub databases: Vec<(u8, Option<u64>)>,
    /// The same for those that have keys, but a number that Coterie lacks.
    pub beyond: Vec<(u16, u64)>,
    pub warnings: Vec<String>,
}

impl Survey {
    /// Looks at one database, or at all. It leaves any of them selected.
    pub fn of(connection: &mut Connection, only: Option<u8>) -> anyhow::Result<Self> {
        let info = match connection.call(&[b"INFO"], Bounds::SMALL)? {
            Reply::Text(text) => String::from_utf8_lossy(&text).into_owned(),
            _ => String::new(),
        };
        check_mode(connection, &info)?;
        let mut survey = Self { warnings: warnings(&info, only), ..Self::default() };
        let numbers = only.map_or(0..DATABASES_MAX, |it| it.into()..u16::from(it) + 1);
        for number in numbers {
            // A user or a proxy without SELECT can still read database 0.
            if number > 0
                && let Reply::Error(error) = select(connection, number)?
            {
                let is_past_the_last = error.contains("range") || error.contains("invalid DB");
                if only.is_none() && is_past_the_last {
                    break;
                }
                bail!(
                    "cannot select database {number}: {error}; to copy only database 0, end the URL with /0"
                );
            }
            let size = match connection.call(&[b"DBSIZE"], Bounds::SMALL)? {
                Reply::Integer(size) => u64::try_from(size).ok(),
                _ => None,
            };
            match (u8::try_from(number).ok().filter(|it| *it < RegisterKey::DATABASES), size) {
                (_, Some(0)) => {}
                (Some(number), _) => survey.databases.push((number, size)),
                (None, Some(size)) => survey.beyond.push((number, size)),
                (None, None) => {
                    bail!("cannot count the keys of database {number}; name a database in the URL")
                }
            }
        }
        Ok(survey)
    }
}

pub fn select(connection: &mut Connection, database: u16) -> std::io::Result<Reply> {
    connection.call(&[b"SELECT", database.to_string().as_bytes()], Bounds::SMALL)
}

/// Refuses a server that does not hold all keys. A user may lack INFO, and an old server HELLO.
fn check_mode(connection: &mut Connection, info: &str) -> anyhow::Result<()> {
    let hello = match connection.call(&[b"HELLO", b"2"], Bounds::SMALL)? {
        Reply::Array(fields) => fields,
        _ => Vec::new(),
    };
    let has_mode = |mode: &'static str| {
        let field = ["mode", mode].map(|it| Reply::Text(it.into()));
        hello.chunks(2).any(|it| it == field) || info.contains(&format!("_mode:{mode}"))
    };
    ensure!(
        !has_mode("cluster") && !info.contains("cluster_enabled:1"),
        "it is a node of a Redis Cluster, and has only part of the keys. Import does not read a cluster"
    );
    ensure!(!has_mode("sentinel"), "it is a Sentinel; give the address of the master or a replica");
    Ok(())
}

fn warnings(info: &str, only: Option<u8>) -> Vec<String> {
    let mut warnings = Vec::new();
    if info.contains("master_link_status:down") {
        warnings.push(
            "the source is a replica that has lost its master, so its keys may be stale".to_owned(),
        );
    }
    let start = only.map_or_else(|| "db".to_owned(), |number| format!("db{number}:"));
    let fields =
        info.lines().filter(|line| line.starts_with(&start)).flat_map(|line| line.split(','));
    // Redis and Valkey name the count differently.
    let counts = fields.filter_map(|field| {
        let count =
            field.strip_prefix("subexpiry=").or(field.strip_prefix("keys_with_volatile_items="));
        count?.parse::<u64>().ok()
    });
    if let keys @ 1.. = counts.fold(0, u64::saturating_add) {
        let keys = term::count(keys, "key");
        warnings.push(format!(
            "{keys} with TTLs on hash fields; the copies of those fields do not expire"
        ));
    }
    warnings
}
