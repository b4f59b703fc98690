//! What the source says about itself.

use std::collections::BTreeMap;
use std::io;

use anyhow::ensure;
use coterie_base::SmallMap;

use super::resp::{Bounds, Connection, Reply};

/// Three times the default interval of a master's pings.
const SILENCE_SECONDS_MAX: u64 = 30;

/// The fields of INFO. A user may lack that command, so HELLO and ROLE fill in what they can.
pub struct Info(BTreeMap<String, String>);

impl Info {
    pub fn of(connection: &mut Connection) -> io::Result<Self> {
        let commands = ["INFO", "INFO commandstats", "HELLO 2", "ROLE"];
        let commands = commands.map(|it| it.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        let mut fields = BTreeMap::new();
        let mut add = |name: &str, value: &str| {
            fields.entry(name.to_lowercase()).or_insert_with(|| value.to_owned());
        };
        for reply in connection.pipeline(commands, Bounds::SMALL)? {
            for (name, value) in text(&reply).lines().filter_map(|line| line.split_once(':')) {
                add(name, value);
            }
            let Reply::Array(parts) = reply else { continue };
            // ROLE has five parts on a replica and three on a master. HELLO has names and values in turn.
            match &parts.iter().map(text).collect::<Vec<_>>()[..] {
                [role, _, _, link, _] => {
                    add("role", role);
                    add("master_link_status", if link == "connected" { "up" } else { "down" });
                }
                [role, _, _] => add("role", role),
                hello => hello.as_chunks::<2>().0.iter().for_each(|[name, value]| add(name, value)),
            }
        }
        Ok(Self(fields))
    }

    /// Empty if the field is absent.
    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn number(&self, name: &str) -> u64 {
        self.get(name).parse().unwrap_or(0)
    }

    /// One number of a field such as `db0:keys=2,expires=1`.
    pub fn part(&self, name: &str, part: &str) -> u64 {
        let mut parts = self.get(name).split(',');
        parts.find_map(|it| it.strip_prefix(part)?.strip_prefix('=')?.parse().ok()).unwrap_or(0)
    }

    /// The non-zero `part` of each field that starts with `prefix`, by the rest of its name.
    pub fn parts<T: std::str::FromStr + Ord>(&self, prefix: &str, part: &str) -> SmallMap<T, u64> {
        let found = self.0.keys().filter_map(|name| {
            Some((name.strip_prefix(prefix)?.parse::<T>().ok()?, self.part(name, part)))
        });
        found.filter(|(_, count)| *count > 0).collect()
    }

    pub fn is_replica(&self) -> bool {
        matches!(self.get("role"), "slave" | "replica")
    }

    /// Refuses a server that certainly does not hold all keys. A replica that has never reached its master reports -1
    /// as the time since its link went down.
    pub fn check(&self) -> anyhow::Result<()> {
        let modes = ["mode", "redis_mode", "server_mode"].map(|it| self.get(it));
        ensure!(
            !modes.contains(&"cluster") && self.get("cluster_enabled") != "1",
            "it is a node of a Redis Cluster, and has only part of the keys. Import does not read a cluster"
        );
        ensure!(
            !modes.contains(&"sentinel"),
            "it is a Sentinel; give the address of the master or a replica"
        );
        ensure!(self.get("loading") != "1", "it is still loading its data; try again later");
        ensure!(
            self.get("master_link_down_since_seconds") != "-1"
                && self.get("master_sync_in_progress") != "1",
            "it is a replica that has not finished its sync; wait, promote it, or use its master"
        );
        Ok(())
    }

    /// Why a replica may lack keys of its master.
    pub fn staleness(&self) -> Option<&'static str> {
        match self.get("master_link_status") {
            "" => self.is_replica().then_some(
                "the source is a replica, and the user needs INFO to check that it is in sync",
            ),
            "up" if self.number("master_last_io_seconds_ago") <= SILENCE_SECONDS_MAX => None,
            _ => Some("the source is a replica that has lost its master, so its keys may be stale"),
        }
    }
}

fn text(reply: &Reply) -> String {
    if let Reply::Text(text) = reply { String::from_utf8_lossy(text).into() } else { String::new() }
}
