//! `compare`: two configurations in interleaved runs.

mod comparison;
mod difference;
mod servers;
mod side;

use std::path::PathBuf;

use anyhow::Context as _;
use clap::Args;
use coterie_cli::diagnosis::bench::BenchArgs;
use coterie_cli::harness::bench::request::Workload;
use coterie_cli::harness::bench::row;
use coterie_cli::harness::bench::row::Row;
use coterie_cli::support::exit::{Coded, Exit};
use coterie_cli::support::term::Output;
use coterie_cli::support::{exit, term};

use self::comparison::Comparison;
use self::difference::Difference;
use self::servers::Servers;
use self::side::{Side, Who};
use crate::series::{self, Series};
use crate::stores::program;
use crate::stores::system::{Kind, System};

/// Compare a configuration with one that differs in a setting, a build or its servers
#[derive(Args, Debug)]
#[command(after_help = "\
The flags are those of `coterie bench`, and describe A. Give one --workload and one --clients value.
The table shows the totals of all runs, first of A and then of B.

Examples:
  coterie-bench compare --local 3 --workload set durability=buffered
  coterie-bench compare --local 3 --workload get secure=true            the cost of security
  coterie-bench compare --local 3 --workload get program=./coterie-before
  coterie-bench compare --local 3 --workload set echo                   the upper bound for gRPC")]
pub struct CompareArgs {
    /// How B differs from A. KEY is workload, consistency, durability, distribution, clients,
    /// connections, value-bytes, batch, rate, addr, program or secure. With echo or echo=THREADS, B is
    /// three gRPC servers that only reply
    #[arg(value_name = "KEY=VALUE", required = true, conflicts_with = "verify")]
    differences: Vec<Difference>,
    /// Number of interleaved pairs of runs
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pairs: u32,
    /// Run the nodes of --local from this binary [default: the coterie beside this program]
    #[arg(long, value_name = "PATH", requires = "local")]
    program: Option<PathBuf>,
    #[command(flatten)]
    pub bench: BenchArgs,
}

/// Measures both sides, and prints their rows and ratios.
pub async fn run(args: &CompareArgs) -> anyhow::Result<Exit> {
    let sides = args.sides()?;
    let takes = series::takes(&sides[0].shape, 2, args.pairs);
    term::note(format_args!("estimated run time: {}", term::span(takes)));
    let (rows, comparison) = Box::pin(measure(args, &sides)).await?;
    exit::told(match args.bench.load.output {
        Output::Json => term::json(&serde_json::json!({ "rows": rows, "comparison": comparison })),
        Output::Text => {
            let printed = row::print(&rows).and_then(|()| term::line(comparison.sentence()));
            comparison.doubts.iter().for_each(|doubt| term::note(format_args!("note: {doubt}")));
            printed.map_err(Into::into)
        }
    })?;
    Ok(if rows.iter().all(|row| row.errors == 0) { Exit::Ok } else { Exit::Error })
}

async fn measure(args: &CompareArgs, sides: &[Side; 2]) -> anyhow::Result<([Row; 2], Comparison)> {
    let [a, b] = sides;
    let of_a = Servers::start(a, &args.bench).await.context("starting A")?;
    // Both sides use the same keys, so each value size needs its own servers.
    let servers = |side: &Side| (side.who.clone(), side.secure, side.shape.value_bytes);
    let second;
    let of_b = if servers(a) == servers(b) {
        &of_a
    } else {
        second = Servers::start(b, &args.bench).await.context("starting B")?;
        &second
    };
    let conditions = [of_a.conditions(a).await?, of_b.conditions(b).await?];
    let targets = [of_a.target(a).await?, of_b.target(b).await?];
    let cases = [("A", &targets[0]), ("B", &targets[1])];
    let run = async |at: usize| {
        let Side { shape, workload, consistency, .. } = sides[at];
        let run = targets[at].drive(&shape, workload, consistency).await;
        run.with_context(|| format!("measuring {}", cases[at].0))
    };
    let series = Series { title: "compare", cases: &cases, pairs: args.pairs, is_strict: true };
    let runs = series.run(run).await.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    let runs = [0, 1].map(|at| &runs[at].measured[..]);
    let differences = args.differences.iter().map(|it| it.text.clone()).collect();
    let comparison = Comparison::of(conditions.each_ref(), runs, differences);
    Ok(([0, 1].map(|at| Row::of(conditions[at].clone(), runs[at])), comparison))
}

impl CompareArgs {
    /// A and B.
    fn sides(&self) -> anyhow::Result<[Side; 2]> {
        let (bench, usage) = (&self.bench, |why: &str| Coded::error(Exit::Usage, why));
        bench.load.check()?;
        let (&[workload], [_]) = (&bench.workload[..], &bench.load.clients[..]) else {
            return Err(usage("a comparison needs exactly one --workload and one --clients value"));
        };
        let who = match bench.local {
            Some(servers) => {
                let program = program::of_nodes(self.program.as_deref())?;
                let system = System::new("coterie", Kind::Coterie, program, bench.load.port);
                let (durability, secure) = (bench.durability, bench.secure);
                Who::Own(System { servers, durability, secure, ..system })
            }
            None => Who::Given(bench.target.addresses()?),
        };
        let (shape, consistency) = (bench.shape(), bench.consistency.into());
        let a = Side { who, shape, workload, consistency, secure: None };
        let b = difference::but_for(a.clone(), &self.differences);
        let b = b.map_err(|error| usage(&error.to_string()))?;
        let share_keys = matches!(a.who, Who::Given(_)) && a.who == b.who;
        let reads = [&a, &b].iter().any(|side| side.workload != Workload::Set);
        if share_keys && reads && a.shape.value_bytes != b.shape.value_bytes {
            return Err(usage("A and B read the same keys, so two value sizes need --local"));
        }
        Ok([a, b])
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    const LOCAL: &str = "--local 3 --program /bin/sh --workload get";

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: CompareArgs,
    }

    fn sides(flags: &str) -> anyhow::Result<[Side; 2]> {
        Line::try_parse_from(["compare"].into_iter().chain(flags.split(' ')))?.args.sides()
    }

    #[test]
    fn flags_that_contradict_each_other_are_refused() {
        for flags in [
            "--workload get",
            "clients=9",
            "--workload get,set clients=9",
            "--workload get --clients 1,2 clients=9",
            "--workload get --verify clients=9",
            "--workload get program=/bin/sh",
            "--workload get value-bytes=1024",
        ] {
            assert!(sides(&format!("--addr 127.0.0.1:1 {flags}")).is_err(), "accepted {flags}");
        }
        sides("--addr 127.0.0.1:1 --workload set value-bytes=1024").unwrap();
        sides(&format!("{LOCAL} value-bytes=1024")).unwrap();
    }

    #[test]
    fn either_side_can_be_the_secured_one() {
        let are_secure = |flags: &str| {
            let sides = sides(&format!("{LOCAL} {flags}")).unwrap();
            sides.map(|side| matches!(side.who, Who::Own(own) if own.secure))
        };
        assert_eq!(are_secure("secure=true"), [false, true]);
        assert_eq!(are_secure("--secure secure=false"), [true, false]);
        assert_eq!(are_secure("--secure clients=9"), [true, true]);
    }

    #[tokio::test]
    async fn a_side_without_tls_does_not_pass_for_the_secured_one() {
        let flags = ["compare", "--addr=127.0.0.1:1", "--workload=get", "secure=true"];
        let args = Line::parse_from(flags).args;
        let [_, b] = args.sides().unwrap();
        let error = Servers::start(&b, &args.bench).await.err().unwrap();
        assert!(error.to_string().contains("secure=true needs --local"), "{error}");
    }
}
