//! `bench --suite`: everything that is compared, in one run.
//!
//! ```text
//!   a pair:  echo · get R=1 · get R=2 · set … · set … · set … ── and back ──▶ echo
//! ```
//!
//! Each ratio compares a case with the echo servers in the same pair.

use super::conditions::Conditions;
use super::echo;
use super::outcome::Outcome;
use super::request::Workload;
use super::servers;
use super::side::{Side, Who};
use super::summary::{Figure, Ratio};
use super::system::System;
use super::target::Shape;
use crate::client::Dialer;
use crate::harness::cluster::Durability;
use crate::proto::Consistency;

/// The number of cases.
pub const CASES: u32 = 8;
/// Requests under way in the case that shows group commit at work.
const MANY_CLIENTS: usize = 256;

/// Runs the suite and returns its rows, echo servers first.
///
/// # Errors
/// If servers do not start or a case fails altogether.
pub async fn suite(shape: &Shape, nodes: &System, count: u32) -> anyhow::Result<Vec<Outcome>> {
    let (cases, dialer) = (cases(shape, nodes), Dialer::default());
    let sides = cases.each_ref().map(|case| (case.workload.name(), case, &dialer));
    let measured = servers::measure("suite", &sides, count).await?;
    let row = |(case, (conditions, runs)): (&Side, &(Conditions, Vec<_>))| Outcome {
        to_echo: echo_of(&cases, case)
            .and_then(|echo| Ratio::of_runs(runs, &measured[echo].1, Figure::Rate)),
        ..Outcome::under(conditions.clone(), runs)
    };
    Ok(cases.iter().zip(&measured).map(row).collect())
}

fn cases(shape: &Shape, nodes: &System) -> [Side; CASES as usize] {
    let echo = Who::Echo { threads: Some(echo::threads_like(nodes.servers)) };
    let own = |port, durability| Who::Own(System { port, durability, ..nodes.clone() });
    let fsync = own(nodes.port, Durability::Fsync);
    let buffered = own(nodes.port.saturating_add(300), Durability::Buffered);
    let many = Shape { clients: MANY_CLIENTS.max(shape.clients), ..*shape };
    let case = |who: &Who, workload, consistency, shape: &Shape| Side {
        who: who.clone(),
        workload,
        consistency,
        shape: *shape,
        secure: None,
    };
    [
        case(&echo, Workload::Set, Consistency::Quorum, shape),
        case(&echo, Workload::Get, Consistency::Quorum, shape),
        case(&buffered, Workload::Get, Consistency::One, shape),
        case(&buffered, Workload::Get, Consistency::Quorum, shape),
        case(&buffered, Workload::Set, Consistency::Quorum, shape),
        case(&fsync, Workload::Set, Consistency::Quorum, shape),
        case(&fsync, Workload::Set, Consistency::Quorum, &many),
        case(&echo, Workload::Set, Consistency::Quorum, &many),
    ]
}

/// The index of the echo case with the same workload and concurrency as a cluster's case.
fn echo_of(cases: &[Side], case: &Side) -> Option<usize> {
    let is_echo = |side: &Side| matches!(side.who, Who::Echo { .. });
    let alike = |echo: &Side| {
        is_echo(echo) && echo.workload == case.workload && echo.shape.clients == case.shape.clients
    };
    cases.iter().position(alike).filter(|_| !is_echo(case))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::bench::system::Kind;
    use crate::harness::bench::target::tests::shape;

    #[test]
    fn each_case_is_compared_with_the_echo_that_is_like_it() {
        let cases = cases(&shape(), &System::new("coterie", Kind::Coterie, "coterie".into(), 7400));
        let echoes: Vec<_> = cases.iter().map(|case| echo_of(&cases, case)).collect();
        assert_eq!(echoes, [None, None, Some(1), Some(1), Some(0), Some(0), Some(7), None]);
    }
}
