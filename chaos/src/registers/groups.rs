//! Turns a scenario's `[registers]` section into groups of clients.

use std::sync::Arc;
use std::time::Duration;

use super::{Caller, Redis, Settings};
use crate::fault::Fault;
use crate::history::registers::{Group, Protocol, Workload};
use crate::scenario::{Scenario, TargetKind};

/// Connections of this age have left a terminating pod before its preStop hook of 5 s ends.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(2);

/// The main group comes first. `servers` are the nodes' Redis addresses, if they have any.
pub fn groups(scenario: &Scenario, grpc: &Caller, servers: &[String]) -> Vec<(Settings, Caller)> {
    let Some(settings) = &scenario.registers else { return Vec::new() };
    let redis = Settings { protocol: Protocol::Redis, ..settings.clone() };
    let mut groups = vec![(Group::Main, settings.clone(), Duration::MAX)];
    if settings.redis_keys && !servers.is_empty() {
        let has_pods = scenario.target == TargetKind::Kubernetes;
        let max_age = if has_pods { CONNECTION_AGE_MAX } else { Duration::MAX };
        groups.push((Group::Redis, redis.clone(), max_age));
        if scenario.has(Fault::RollingRestart) {
            // A counter's total shows the effect of every write.
            let counters = Settings { workloads: [(Workload::Counter, 1)].into(), ..redis };
            groups.push((Group::HeldRedis, counters, Duration::MAX));
        }
    }
    let connect = |(group, settings, max_age): (Group, Settings, Duration)| {
        // Every Coterie node is also a sentinel.
        let sentinels = (settings.protocol == Protocol::Sentinel).then(|| servers.to_vec());
        let redis = (settings.protocol != Protocol::Grpc).then(|| {
            Arc::new(
                Redis::new(servers.to_vec(), sentinels, settings.timeout).with_max_age(max_age),
            )
        });
        (settings, Caller { group, redis, ..grpc.clone() })
    };
    groups.into_iter().map(connect).collect()
}
