//! The throughput of Redis pipelines, beside unordered pipelines, other builds and one Valkey server.

use coterie_cli::harness::load::{Done, Load, Phases};

use super::lab::Lab;
use crate::report::outcome::Bound::{self, AtLeast};
use crate::report::summary::Figure;
use crate::stores::link::StoreLink;
use crate::stores::system::{Kind, System};
use crate::stores::target::Call;

const UNORDERED: &str = "concurrent_pipelines";
const NO_SLOWER: Goal = Some(("baseline-redis", AtLeast(0.8)));
/// Release 0.2.0 ran the reads of a pipeline in any order.
const READS_IN_ORDER: Goal = Some(("baseline-redis", AtLeast(0.6)));
const NEAR_UNORDERED: Goal = Some((UNORDERED, AtLeast(0.7)));
const SCRIPT: &str = "EVAL \"return redis.call('incr', KEYS[1])\" 1 n#";
/// A name, the commands that repeat, the depth and the connections. `#` is a command's position.
const WORKLOADS: [(&str, &[&str], usize, usize, Goal); 7] = [
    ("1,000 SETs", &["SET s# value"], 1000, 1, NO_SLOWER),
    ("1,000 GETs", &["GET s#"], 1000, 1, READS_IN_ORDER),
    ("1,000 INCRs", &["INCR n#"], 1000, 1, NO_SLOWER),
    ("1,000 calls of one script", &[SCRIPT], 1000, 1, NO_SLOWER),
    ("64 of GET, SET and INCR", &["GET s#", "SET s# value", "INCR n#"], 64, 1, NEAR_UNORDERED),
    ("16 SETs", &["SET s# value"], 16, 1, None),
    ("a shared INCR and a GET, 64 connections", &["INCR shared", "GET s#"], 2, 64, NO_SLOWER),
];

/// A system, and the bound on the ratio to it.
type Goal = Option<(&'static str, Bound)>;

pub async fn measure(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let own = lab.system().over_redis();
    let unordered = own
        .with(&[
            ("COTERIE__REDIS__ORDERED_PIPELINES", "false"),
            ("COTERIE__REDIS__CONCURRENT_PIPELINES", "true"),
        ])
        .twin();
    let others = lab.systems[1..].iter().filter_map(|it| match it.kind {
        Kind::Valkey => Some(System { servers: 1, ..it.clone() }),
        Kind::Coterie | Kind::RedisPort => Some(it.with(&own.environment).over_redis()),
        Kind::Etcd | Kind::Kvrocks => None,
    });
    let mut started = Vec::new();
    for system in
        [own.clone(), System { name: UNORDERED.into(), ..unordered }].into_iter().chain(others)
    {
        started.push(lab.start(&system, &lab.rows.shape()).await?);
    }
    let cases: Vec<_> = started.iter().map(|(it, target)| (&*it.system.name, target)).collect();
    for (name, commands, depth, clients, goal) in WORKLOADS {
        let line = |at: usize| commands[at % commands.len()].replace('#', &at.to_string()) + "\r\n";
        let pipeline: std::sync::Arc<str> = (0..depth).map(line).collect::<String>().into();
        let run = async |at: usize| {
            let (StoreLink::Redis(pool) | StoreLink::Valkey(pool)) = cases[at].1.clients.link(0)
            else {
                anyhow::bail!("pipelines need a Redis port");
            };
            let call = Call::new((pool, pipeline.clone()), move |(pool, pipeline)| async move {
                pool.send(&pipeline, depth).await?;
                Ok(Done::Wrote(depth as u64))
            });
            // A pipeline can outlast a run, so the run waits for the last one.
            let load: Load<Call, Phases> = Load::closed(vec![call; clients]);
            load.recorder().begin();
            tokio::time::sleep(lab.rows.options.shape.measure).await;
            let mut phases = load.stop().await.0;
            phases.end();
            Ok(phases.into_totals().remove(0))
        };
        let outcomes =
            lab.rows.series(&format!("pipelines: {name}"), Figure::Rate, &cases, run).await;
        lab.compared(outcomes, goal)?;
    }
    Ok(())
}
