//! C1 for TTLs: no value disappears before its TTL in true time, from a read or from a disk.

use crate::model::clock::Time;
use crate::model::history::End;
use crate::workload::ttls::Value;
use crate::world::state::World;

/// A clock is trusted within 100 ms, and a new proposer adds as much. The rest is for measuring.
const TOLERANCE: Time = 250_000;

/// What the faults of a run add to the tolerance.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Slack {
    /// Without a majority, the time drifts with the monotonic clocks of the writer and the reader.
    pub(crate) drift_ppm: u32,
    /// Whether a slewed clock may set the time, because most clocks slew or a node lacks a majority.
    pub(crate) follows_slews: bool,
    /// For how long a value may outlive its TTL. `None` if the faults set no bound.
    pub(crate) late: Option<Time>,
}

/// A call that succeeded.
#[derive(Debug)]
struct Seen {
    begin: Time,
    end: Time,
    exists: bool,
    /// What a register reports as the rest of its TTL.
    ttl: Option<Time>,
}

/// Returns the number of checked reads, or the violation.
pub(crate) fn judge(world: &World, value: &Value, slack: Slack) -> Result<u64, String> {
    let Some(write) = seen(world, value, value.write) else { return Ok(0) };
    let (noun, ttl) = (if value.is_register { "register" } else { "key" }, value.ttl);
    let tolerance = world.paced(TOLERANCE);
    let drift = 2 * (write.begin + ttl) * Time::from(slack.drift_ppm) / 1_000_000;
    let first = write.begin + ttl - tolerance - drift;
    let first =
        if slack.follows_slews { first.saturating_sub(slewed(world, first)) } else { first };
    if let Some(at) = erased(world, value).filter(|&at| at < first) {
        return Err(format!("a key was erased early, at {at} µs: TTL {ttl} µs, write {write:?}"));
    }
    let late = slack.late.unwrap_or(Time::MAX / 2);
    let last = write.end + ttl + tolerance + late;
    let reads = value.reads.iter().filter_map(|&read| seen(world, value, read));
    let reads: Vec<_> = reads.filter(|read| read.begin > write.end).collect();
    let gone = reads.iter().filter(|read| !read.exists).map(|read| read.end).min();
    // Each node judges ordinary keys by its own reading of the cluster time.
    let gone = gone.map(|at| if value.is_register { at } else { at + tolerance / 2 + late });
    for read in &reads {
        let is_wrong = |left| read.end + left + late < first || read.begin + left > last;
        let problem = if !read.exists && read.end < first {
            "expired early"
        } else if read.exists && gone.is_some_and(|at| at < read.begin) {
            "returned after it had expired"
        } else if read.exists && read.begin > last {
            "outlived its TTL"
        } else if read.ttl.is_some_and(is_wrong) {
            "reported a wrong TTL"
        } else {
            continue;
        };
        return Err(format!("a {noun} {problem}: TTL {ttl} µs, write {write:?}, read {read:?}"));
    }
    Ok(reads.len() as u64)
}

/// The most that a writer's clock has lost by `time`, plus the most that a reader's has gained.
fn slewed(world: &World, time: Time) -> Time {
    let most = |direction| world.nodes.iter().map(|it| it.clock.slewed(time, direction)).max();
    most(-1).unwrap_or(0) + most(1).unwrap_or(0)
}

/// When a replica first freed or collected the value of an ordinary key.
fn erased(world: &World, value: &Value) -> Option<Time> {
    let write = world.history.ops.get(value.write).filter(|_| !value.is_register)?;
    let (key, dot) = (write.key(), write.receipt()?.dot);
    let collected =
        world.observer.collected.records.iter().filter(|(_, of, record)| {
            of == key && record.siblings().iter().any(|it| it.dot == dot)
        });
    collected.map(|it| it.0).chain(world.observer.freed.first(key, dot)).min()
}

fn seen(world: &World, value: &Value, call: usize) -> Option<Seen> {
    if value.is_register {
        let call = &world.history.registers[call];
        let Some((end, Some(Ok(answer)))) = &call.end else { return None };
        let (exists, ttl) = (answer.version != 0, answer.ttl_ms.map(|ms| world.paced(ms * 1000)));
        return Some(Seen { begin: call.begin, end: *end, exists, ttl });
    }
    let (op, dot) = (&world.history.ops[call], world.history.ops[value.write].receipt()?.dot);
    let exists = match op.end.as_ref()? {
        End::Written(_) => true,
        End::Read(read) if read.seen.covers(dot) => !read.visible.is_empty(),
        // Check R judges whether a read may miss the write.
        End::Read(_) | End::Failed(_) => return None,
    };
    Some(Seen { begin: op.invoked, end: op.ended?, exists, ttl: None })
}
