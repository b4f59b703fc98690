//! The ways in which B can differ from A.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::bail;
use clap::ValueEnum;
use coterie_cli::diagnosis::bench::rate;
use coterie_cli::harness::bench::request::Workload;
use coterie_cli::harness::cluster::Durability;
use coterie_cli::harness::load::draw::Distribution;
use coterie_cli::support::args;

use super::side::{Side, Who};
use crate::stores::system::{SERVERS, System};
use crate::stores::{echo, program};

/// In what B differs from A.
#[derive(Clone)]
pub struct Difference {
    /// `KEY=VALUE`, in one spelling.
    pub text: String,
    change: Change,
}

#[derive(Clone)]
enum Change {
    Any(Arc<dyn Fn(&mut Side) + Send + Sync>),
    /// It needs a cluster that the benchmark starts.
    Local(Arc<dyn Fn(&mut System) + Send + Sync>),
}

impl Difference {
    /// Another binary, for a cluster of our own.
    fn program(path: PathBuf) -> Self {
        let text = format!("program={}", path.display());
        let change = move |own: &mut System| {
            // With another name it gets its own cluster, even if the binary is the same.
            "other".clone_into(&mut own.name);
            own.program.clone_from(&path);
        };
        Self { text, change: Change::Local(Arc::new(change)) }
    }
}

/// `side`, but for the differences. Fails if one makes no sense for those who are measured.
pub fn but_for(mut side: Side, differences: &[Difference]) -> anyhow::Result<Side> {
    for Difference { text, change } in differences {
        match (change, &mut side.who) {
            (Change::Any(change), _) => change(&mut side),
            (Change::Local(change), Who::Own(own)) => change(own),
            (Change::Local(_), _) => bail!("{text} applies only to a cluster started with --local"),
        }
    }
    Ok(side)
}

impl std::str::FromStr for Difference {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("echo") {
            let change =
                set(echo::threads_like(SERVERS), |side, threads| side.who = Who::Echo { threads });
            return Ok(Self { text: "echo".to_owned(), change });
        }
        let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE or echo")?;
        let (key, lower) = (key.to_ascii_lowercase(), value.to_ascii_lowercase());
        let count = |field: fn(&mut Side, usize)| match value.parse::<u32>() {
            Ok(0) => Err("must be at least 1".to_owned()),
            Ok(count) => Ok((count.to_string(), set(count as usize, field))),
            Err(error) => Err(format!("{value}: {error}")),
        };
        let (shown, change) = match key.as_str() {
            "workload" => Workload::from_str(value, true)
                .map(|it| (it.name().to_owned(), set(it, |side, it| side.workload = it))),
            "consistency" => args::Consistency::from_str(value, true).map(|it| {
                (format!("{it:?}").to_lowercase(), set(it.into(), |side, it| side.consistency = it))
            }),
            "durability" => Durability::from_str(value, true)
                .map(|it| (lower, Change::Local(Arc::new(move |own| own.durability = it)))),
            "distribution" => Distribution::from_str(value, true)
                .map(|it| (it.name().to_owned(), set(it, |side, it| side.shape.distribution = it))),
            "clients" => count(|side, it| side.shape.clients = it),
            "connections" => count(|side, it| side.shape.connections = it),
            "batch" => count(|side, it| side.shape.batch = it),
            "value-bytes" => args::size_within::<0, { u32::MAX }>(value).map(|it| {
                (it.to_string(), set(it as usize, |side, it| side.shape.value_bytes = it))
            }),
            "rate" => rate(value)
                .map(|it| (it.to_string(), set(Some(it), |side, it| side.shape.rate = it))),
            "addr" => {
                let all: Vec<_> = value.split(',').map(args::address).collect::<Result<_, _>>()?;
                Ok((all.join(","), set(all, |side, it| side.who = Who::Given(it))))
            }
            "echo" => match value.parse::<u16>() {
                Ok(it @ 1..) => {
                    Ok((it.to_string(), set(it, |side, threads| side.who = Who::Echo { threads })))
                }
                _ => Err(format!("{value} is not a valid number of threads")),
            },
            "secure" => match lower.parse() {
                Ok(it) => Ok((lower, set(it, set_secure))),
                Err(_) => Err("expected secure=true or secure=false".to_owned()),
            },
            "program" => {
                return program::find(value.as_ref())
                    .map(Self::program)
                    .map_err(|it| it.to_string());
            }
            _ => Err("unknown key; use workload, consistency, durability, distribution, clients, \
                      connections, value-bytes, batch, rate, addr, program, secure or echo"
                .to_owned()),
        }?;
        Ok(Self { text: format!("{key}={shown}"), change })
    }
}

impl fmt::Debug for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn set<T: Clone + Send + Sync + 'static>(value: T, field: fn(&mut Side, T)) -> Change {
    Change::Any(Arc::new(move |side| field(side, value.clone())))
}

fn set_secure(side: &mut Side, secure: bool) {
    side.secure = Some(secure);
    if let Who::Own(own) = &mut side.who {
        own.secure = secure;
    }
}

#[cfg(test)]
mod tests {
    use coterie_proto::Consistency;

    use super::*;
    use crate::stores::system::Kind;
    use crate::testing::shape;

    fn side() -> Side {
        let own = System::new("coterie", Kind::Coterie, "coterie".into(), 7400);
        let (workload, consistency) = (Workload::Get, Consistency::Quorum);
        Side { who: Who::Own(own), shape: shape(), workload, consistency, secure: None }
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
            "program=/bin/sh",
            "secure=true",
        ] {
            assert_eq!(text.parse::<Difference>().unwrap().text, text);
        }
        assert_eq!("Value-Bytes=1Ki".parse::<Difference>().unwrap().text, "value-bytes=1024");
        for wrong in
            ["", "clients", "clients=0", "clients=x", "rate=-1", "echo=0", "colour=red", "addr=x"]
        {
            assert!(wrong.parse::<Difference>().is_err(), "accepted {wrong}");
        }
    }

    #[test]
    fn a_program_that_is_compared_with_itself_gets_a_second_cluster() {
        let b = but_for(side(), &[Difference::program("coterie".into())]).unwrap();
        assert_ne!(b.who, side().who);
    }

    #[test]
    fn b_is_a_but_for_what_was_said() {
        let a = side();
        let differences = ["durability=buffered", "clients=7"].map(|text| text.parse().unwrap());
        let b = but_for(side(), &differences).unwrap();
        let (Who::Own(of_a), Who::Own(of_b)) = (&a.who, &b.who) else { panic!("own clusters") };
        assert_eq!((of_a.durability, of_b.durability), (Durability::Fsync, Durability::Buffered));
        assert_eq!((b.shape.clients, b.shape.keys), (7, a.shape.keys));
        let given = Side { who: Who::Given(vec!["a:1".to_owned()]), ..side() };
        assert!(but_for(given, &differences).unwrap_err().to_string().contains("--local"));
    }
}
