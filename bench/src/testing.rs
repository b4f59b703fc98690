//! Inputs that several tests share.

use clap::Parser;
use coterie_cli::diagnosis::bench::BenchArgs;
use coterie_cli::harness::bench::clients::Shape;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: BenchArgs,
}

/// The default load of `coterie bench`.
pub fn shape() -> Shape {
    Line::parse_from(["bench"]).args.shape()
}
