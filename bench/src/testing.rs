//! Inputs that several tests share.

use std::time::Duration;

use clap::Parser;
use coterie::cli::bench::BenchArgs;
use coterie::harness::bench::clients::Shape;
use coterie::harness::load::Measured;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: BenchArgs,
}

/// The default load of `coterie bench`.
pub fn shape() -> Shape {
    Line::parse_from(["bench"]).args.shape()
}

/// One second in which this many keys were read, in a millisecond each.
pub fn run_of(keys: u64) -> Measured {
    let mut run = Measured { keys, span: Duration::from_secs(1), ..Measured::default() };
    run.reads.record(Duration::from_millis(1));
    run
}
