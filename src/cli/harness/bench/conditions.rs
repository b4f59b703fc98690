//! The conditions of a measurement.

use coterie_proto::{Consistency, StatusResponse};
use serde::Serialize;

use super::clients::Shape;
use super::request::Workload;

/// The conditions that rows must share to be compared.
#[derive(Clone, Debug, Serialize, PartialEq)]
pub struct Conditions {
    /// What was asked.
    pub workload: &'static str,
    /// `cluster`, `secured cluster` or `echo`.
    pub served_by: &'static str,
    /// How many nodes or echo servers.
    pub nodes: usize,
    /// N; 0 for echo servers.
    pub n: u32,
    /// Replicas that a read asks; 0 if there are no reads.
    pub r: u32,
    /// Replicas that a write waits for; 0 if there are no writes.
    pub w: u32,
    /// What an OK waits for.
    pub durability: String,
    /// Requests under way at a time, in a closed loop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_flight: Option<usize>,
    /// Requests begun a second, in an open loop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offered_per_second: Option<f64>,
    /// Connections.
    pub connections: usize,
    /// Keys of one request; rates and processor times are those of keys.
    pub batch: usize,
    /// Distinct keys.
    pub keys: usize,
    /// How they are chosen.
    pub distribution: &'static str,
    /// Bytes of a key.
    pub key_bytes: usize,
    /// Bytes of a value.
    pub value_bytes: usize,
}

impl Conditions {
    /// Of a cluster that described itself by `status`.
    #[must_use]
    pub fn of_cluster(
        status: &StatusResponse,
        uses_tls: bool,
        workload: Workload,
        consistency: Consistency,
        shape: &Shape,
    ) -> Self {
        let n = status.replicas;
        let asked = match consistency {
            Consistency::One => 1.min(n),
            Consistency::All => n,
            Consistency::Quorum | Consistency::Unspecified => n / 2 + 1,
        };
        let served_by = if uses_tls { "secured cluster" } else { "cluster" };
        Self {
            n,
            r: if workload == Workload::Set { 0 } else { asked },
            w: if workload == Workload::Get { 0 } else { asked },
            durability: status.durability.clone(),
            ..Self::without_replicas(served_by, status.members.len(), workload, shape)
        }
    }

    /// Of servers that store nothing.
    #[must_use]
    pub fn without_replicas(
        served_by: &'static str,
        nodes: usize,
        workload: Workload,
        shape: &Shape,
    ) -> Self {
        Self {
            workload: workload.name(),
            served_by,
            nodes,
            n: 0,
            r: 0,
            w: 0,
            durability: "none".to_owned(),
            in_flight: shape.rate.is_none().then_some(shape.clients),
            offered_per_second: shape.rate,
            connections: shape.connections,
            batch: shape.batch,
            keys: shape.keys,
            distribution: shape.distribution.name(),
            key_bytes: shape.key_bytes,
            value_bytes: shape.value_bytes,
        }
    }

    /// What an OK means: how many replicas, and what each has waited for.
    #[must_use]
    pub fn promise(&self) -> String {
        if self.n == 0 {
            return "none".to_owned();
        }
        let durability = if self.w == 0 { "" } else { self.durability.as_str() };
        format!("{} {durability}", self.quorum()).trim_end().to_owned()
    }

    /// Who served, for a table.
    #[must_use]
    pub fn servers(&self) -> String {
        format!("{} × {}", self.nodes, self.served_by)
    }

    /// The load, for a table.
    #[must_use]
    pub fn load(&self) -> String {
        match (self.in_flight, self.offered_per_second) {
            (_, Some(rate)) => format!("{rate:.0}/s"),
            (Some(clients), None) => clients.to_string(),
            (None, None) => String::new(),
        }
    }

    fn quorum(&self) -> String {
        let part =
            |name: &str, of: u32| if of == 0 { String::new() } else { format!(" {name}={of}") };
        format!("N={}{}{}", self.n, part("R", self.r), part("W", self.w))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::bench::clients::tests::shape;

    #[test]
    fn a_row_prints_what_an_ok_means() {
        let shape = shape();
        let status = StatusResponse {
            replicas: 3,
            durability: "fsync".to_owned(),
            ..StatusResponse::default()
        };
        let of = |workload, consistency| {
            Conditions::of_cluster(&status, false, workload, consistency, &shape).quorum()
        };
        assert_eq!(of(Workload::Get, Consistency::One), "N=3 R=1");
        assert_eq!(of(Workload::Set, Consistency::Quorum), "N=3 W=2");
        assert_eq!(of(Workload::Mixed, Consistency::All), "N=3 R=3 W=3");
        let conditions =
            Conditions::of_cluster(&status, false, Workload::Set, Consistency::Quorum, &shape);
        assert_eq!(conditions.promise(), "N=3 W=2 fsync");
    }
}
