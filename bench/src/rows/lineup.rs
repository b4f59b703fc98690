//! The systems that the rows compare.

use anyhow::Context as _;
use coterie_cli::support::term;
use xxhash_rust::xxh3::xxh3_64;

use super::options::{Options, Peer};
use crate::stores::program::{self, on_path};
use crate::stores::system::{Kind, PORTS_APART, SERVERS, System};

/// The names of the baselines. They share one range of ports.
pub const BASELINES: [&str; 3] = ["baseline", "baseline-2", "baseline-3"];

/// Coterie, then the baselines and the peers. Reports the peers that are not installed.
pub fn systems(options: &Options) -> anyhow::Result<Vec<System>> {
    let port = |slot: u16| options.port + slot * PORTS_APART;
    let mut all = vec![System::new("coterie", Kind::Coterie, options.program.clone(), port(0))];
    for ((index, name), program) in (0..).zip(BASELINES).zip(&options.baselines) {
        let program = program::find(program)?;
        let bytes = std::fs::read(&program);
        let bytes = bytes.with_context(|| format!("cannot read {}", program.display()))?;
        term::note(format_args!("{name} is {}", program.display()));
        let system = System::new(name, Kind::Coterie, program, port(1) + index * 10 * SERVERS);
        all.push(System { baseline: Some(xxh3_64(&bytes)), ..system });
    }
    for (peer, port, name, kind, command) in [
        (Peer::Etcd, port(2), "etcd", Kind::Etcd, "etcd"),
        (Peer::Kvrocks, port(2) + PORTS_APART / 2, "kvrocks", Kind::Kvrocks, "kvrocks"),
        (Peer::Valkey, port(3), "valkey", Kind::Valkey, "valkey-server"),
    ] {
        match options.peers.contains(&peer).then(|| on_path(command)) {
            Some(Some(program)) => all.push(System::new(name, kind, program, port)),
            Some(None) => term::note(format_args!("skipping {name}: no {command} on the PATH")),
            None => {}
        }
    }
    Ok(all.into_iter().map(|system| System { memory: options.memory, ..system }).collect())
}
