//! The values of `--compare`.

use std::fmt;
use std::path::PathBuf;

use clap::ValueEnum;

use crate::cli::args;
use crate::harness::bench::request::Workload;
use crate::harness::bench::side::{Own, Side, Who};
use crate::harness::cluster::Durability;
use crate::harness::load::draw::Distribution;

/// More requests a second than this are a mistake.
const RATE_MAX: f64 = 10_000_000.0;

/// In what B differs from A.
#[derive(Clone, Debug, PartialEq)]
pub enum Difference {
    /// `workload=`
    Workload(Workload),
    /// `consistency=`
    Consistency(args::Consistency),
    /// `durability=`, of a cluster of our own.
    Durability(Durability),
    /// `distribution=`
    Distribution(Distribution),
    /// `clients=`
    Clients(u32),
    /// `connections=`
    Connections(u32),
    /// `value-bytes=`
    ValueBytes(u32),
    /// `batch=`
    Batch(u32),
    /// `rate=`, of an open loop.
    Rate(f64),
    /// `addr=`: other nodes, separated by commas.
    Addresses(Vec<String>),
    /// `echo`, or `echo=` and how many threads each has: echo servers.
    Echo {
        /// Of each; none: one for each processor.
        threads: Option<u16>,
    },
    /// `program=`: another binary, of a cluster of our own.
    Program(PathBuf),
    /// `secure=`: whether TLS and credentials are used.
    Secure(bool),
}

impl std::str::FromStr for Difference {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("echo") {
            return Ok(Self::Echo { threads: None });
        }
        let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE or echo")?;
        let number = || value.parse::<u32>().map_err(|error| format!("{value}: {error}"));
        let positive =
            || number().and_then(|n| if n > 0 { Ok(n) } else { Err("must be at least 1".into()) });
        match key.to_ascii_lowercase().as_str() {
            "workload" => Workload::from_str(value, true).map(Self::Workload),
            "consistency" => args::Consistency::from_str(value, true).map(Self::Consistency),
            "durability" => Durability::from_str(value, true).map(Self::Durability),
            "distribution" => Distribution::from_str(value, true).map(Self::Distribution),
            "clients" => positive().map(Self::Clients),
            "connections" => positive().map(Self::Connections),
            "value-bytes" => args::size_within::<0, { u32::MAX }>(value).map(Self::ValueBytes),
            "batch" => positive().map(Self::Batch),
            "rate" => rate(value).map(Self::Rate),
            "addr" => {
                let addresses = value.split(',').map(args::address);
                addresses.collect::<Result<_, _>>().map(Self::Addresses)
            }
            "echo" => match value.parse() {
                Ok(threads) if threads > 0 => Ok(Self::Echo { threads: Some(threads) }),
                _ => Err(format!("{value} is not a valid number of threads")),
            },
            "secure" => match value.to_ascii_lowercase().parse() {
                Ok(secure) => Ok(Self::Secure(secure)),
                Err(_) => Err("expected secure=true or secure=false".to_owned()),
            },
            "program" => Ok(Self::Program(value.into())),
            _ => Err("unknown key; use workload, consistency, durability, distribution, clients, \
                      connections, value-bytes, batch, rate, addr, program, secure or echo"
                .to_owned()),
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Workload(workload) => write!(f, "workload={}", workload.name()),
            Self::Consistency(consistency) => {
                write!(f, "consistency={}", format!("{consistency:?}").to_lowercase())
            }
            Self::Durability(durability) => write!(f, "durability={}", durability.as_str()),
            Self::Distribution(distribution) => write!(f, "distribution={}", distribution.name()),
            Self::Clients(clients) => write!(f, "clients={clients}"),
            Self::Connections(connections) => write!(f, "connections={connections}"),
            Self::ValueBytes(bytes) => write!(f, "value-bytes={bytes}"),
            Self::Batch(keys) => write!(f, "batch={keys}"),
            Self::Rate(rate) => write!(f, "rate={rate}"),
            Self::Addresses(addresses) => write!(f, "addr={}", addresses.join(",")),
            Self::Echo { threads: None } => f.write_str("echo"),
            Self::Echo { threads: Some(threads) } => write!(f, "echo={threads}"),
            Self::Secure(secure) => write!(f, "secure={secure}"),
            Self::Program(program) => write!(f, "program={}", program.display()),
        }
    }
}

/// `side`, but for the differences.
///
/// # Errors
/// If one makes no sense for those who are measured.
pub fn but_for(side: &Side, differences: &[Difference]) -> Result<Side, String> {
    let mut side = side.clone();
    for difference in differences {
        match difference {
            Difference::Workload(workload) => side.workload = *workload,
            Difference::Consistency(consistency) => side.consistency = (*consistency).into(),
            Difference::Distribution(distribution) => side.shape.distribution = *distribution,
            Difference::Clients(clients) => side.shape.clients = *clients as usize,
            Difference::Connections(count) => side.shape.connections = *count as usize,
            Difference::ValueBytes(bytes) => side.shape.value_bytes = *bytes as usize,
            Difference::Batch(keys) => side.shape.batch = *keys as usize,
            Difference::Rate(rate) => side.shape.rate = Some(*rate),
            Difference::Addresses(addresses) => side.who = Who::Given(addresses.clone()),
            Difference::Echo { threads } => side.who = Who::Echo { threads: *threads },
            // It is part of the access to a side.
            Difference::Secure(_) => {}
            Difference::Durability(durability) => {
                own(&mut side, difference)?.durability = *durability;
            }
            Difference::Program(program) => {
                own(&mut side, difference)?.program = Some(program.clone());
            }
        }
    }
    Ok(side)
}

/// The cluster that is started for it, which the difference is about.
fn own<'a>(side: &'a mut Side, difference: &Difference) -> Result<&'a mut Own, String> {
    match &mut side.who {
        Who::Own(own) => Ok(own),
        Who::Echo { .. } | Who::Given(_) => {
            Err(format!("{difference} applies only to a cluster started with --local"))
        }
    }
}

/// A number of requests a second.
///
/// # Errors
/// A sentence, if it is none.
pub fn rate(text: &str) -> Result<f64, String> {
    let rate: f64 = text.parse().map_err(|_| format!("`{text}` is not a number"))?;
    if rate > 0.0 && rate <= RATE_MAX {
        Ok(rate)
    } else {
        Err(format!("the rate must be greater than 0 and at most {RATE_MAX}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::bench::target::tests::shape;
    use crate::proto::Consistency;

    fn side() -> Side {
        let own = Own { nodes: 3, port: 7400, durability: Durability::Fsync, program: None };
        let (workload, consistency) = (Workload::Get, Consistency::Quorum);
        Side { who: Who::Own(own), shape: shape(), workload, consistency }
    }

    #[test]
    fn differences_are_read_as_they_are_written() {
        for text in [
            "workload=set",
            "consistency=one",
            "durability=buffered",
            "distribution=zipfian",
            "clients=256",
            "connections=3",
            "value-bytes=1024",
            "batch=100",
            "rate=1500",
            "addr=127.0.0.1:7400,127.0.0.1:7410",
            "echo",
            "echo=1",
            "program=/bin/true",
            "secure=true",
        ] {
            assert_eq!(text.parse::<Difference>().unwrap().to_string(), text);
        }
        for wrong in
            ["", "clients", "clients=0", "clients=x", "rate=-1", "echo=0", "colour=red", "addr=x"]
        {
            assert!(wrong.parse::<Difference>().is_err(), "accepted {wrong}");
        }
    }

    #[test]
    fn b_is_a_but_for_what_was_said() {
        let a = side();
        let differences = ["durability=buffered", "clients=7"].map(|text| text.parse().unwrap());
        let b = but_for(&a, &differences).unwrap();
        let (Who::Own(of_a), Who::Own(of_b)) = (&a.who, &b.who) else { panic!("own clusters") };
        assert_eq!((of_a.durability, of_b.durability), (Durability::Fsync, Durability::Buffered));
        assert_eq!((b.shape.clients, b.shape.keys), (7, a.shape.keys));
        let given = Side { who: Who::Given(vec!["a:1".to_owned()]), ..side() };
        assert!(but_for(&given, &differences).unwrap_err().contains("--local"));
    }
}
