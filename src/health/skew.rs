//! Clock skew: each node's clock against the median clock of the cluster.

use coterie_base::ColdSort as _;
use coterie_base::text::coarse;
use coterie_proto::{ClockProblem, ClusterView};

/// A synchronized clock is never this far off.
const NAMED_ABOVE_MS: u64 = 1_000;

/// How far a clock that read `wall_ms` during a call is ahead of the caller's. The result is the
/// smallest offset that explains the reading, so a slow call never looks like skew.
pub(super) fn offset(sent_ms: u64, wall_ms: u64, received_ms: u64) -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    signed(wall_ms.saturating_sub(received_ms)) - signed(sent_ms.saturating_sub(wall_ms))
}

/// The offset of the median clock from the collecting node's. Of two medians, the closer one.
pub(super) fn median(view: &ClusterView) -> i64 {
    let mut offsets: Vec<i64> = view.nodes.iter().filter_map(|node| node.clock_offset_ms).collect();
    offsets.cold_sort();
    let middle = [offsets.len().saturating_sub(1) / 2, offsets.len() / 2];
    let middle = middle.into_iter().filter_map(|at| offsets.get(at).copied());
    middle.min_by_key(|offset| offset.unsigned_abs()).unwrap_or(0)
}

/// The warning for a clock that is clearly wrong.
pub(super) fn warning(skew_ms: i64, max_ms: u64) -> Option<String> {
    let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
    (skew_ms.unsigned_abs() > max_ms.min(NAMED_ABOVE_MS)).then(|| {
        let (skew, max) = (length(skew_ms.unsigned_abs()), length(max_ms));
        format!("its clock is {skew} {direction} the cluster's (clock.max_skew is {max})")
    })
}

/// The warning for a node that is unsure of the time.
pub(super) fn refusal(problem: ClockProblem) -> Option<&'static str> {
    Some(match problem {
        ClockProblem::None => return None,
        ClockProblem::Unconfirmed => "refuses TTLs until a majority has confirmed the time",
        ClockProblem::Stepped => "refuses new TTLs for up to 10s because its clock jumped forward",
        ClockProblem::Disputed => {
            "refuses TTLs because no majority of clocks agrees: synchronize them"
        }
    })
}

/// Formats a skew for a table: `0ms`, `+350ms`, `-90s`.
pub fn label(skew_ms: i64) -> String {
    let sign = match skew_ms {
        0 => "",
        1.. => "+",
        _ => "-",
    };
    format!("{sign}{}", length(skew_ms.unsigned_abs()))
}

fn length(ms: u64) -> String {
    // Rounded, because a measured offset is slightly below the true one.
    if ms < 1000 { format!("{ms}ms") } else { coarse(ms.saturating_add(500)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_duration_of_a_call_is_not_skew() {
        assert_eq!(offset(1000, 1900, 2000), 0);
        assert_eq!(offset(1000, 5000, 2000), 3000);
        assert_eq!(offset(1000, 400, 2000), -600);
        assert_eq!([0, 350, -90_000, 7_199_998].map(label), ["0ms", "+350ms", "-90s", "+2h"]);
    }
}
