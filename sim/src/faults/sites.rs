//! Faults that take a part of the cluster away while its clients keep working.

use rand::RngExt;
use rand::rngs::ChaCha8Rng;
use rand::seq::SliceRandom;

use super::inject::{Fault, Shape};
use super::plan::{Cast, Plan, Span};
use crate::model::clock::{SECOND, Time};

/// The nodes of a run that loses a zone are dealt into this many.
pub(crate) const ZONES: usize = 3;

impl Plan {
    /// Cuts the largest minority off again and again, usually for long enough that both sides notice.
    pub(super) fn draw_splits(&mut self, cast: &Cast, rng: &mut ChaCha8Rng) {
        let (mut at, pace) = (self.span.begin, self.span.pace);
        let mut nodes: Vec<usize> = (0..cast.founders).collect();
        loop {
            at += rng.random_range(SECOND / 2..5 * SECOND) / pace;
            if at >= self.span.heal {
                return;
            }
            nodes.shuffle(rng);
            self.push(at, cut_off(&nodes[..(cast.founders - 1) / 2], cast.nodes));
            at += rng.random_range(2 * SECOND..15 * SECOND) / pace;
            self.push(at, Fault::Mend);
        }
    }

    /// A zone is cut off and then destroyed. Its nodes are replaced with empty ones.
    pub(super) fn draw_zone_loss(&mut self, cast: &Cast, rng: &mut ChaCha8Rng) {
        self.victims = (rng.random_range(0..ZONES)..cast.founders).step_by(ZONES).collect();
        let length = self.span.heal - self.span.begin;
        let cut = self.span.begin + rng.random_range(0..length / 4);
        let destroyed = cut + rng.random_range(length / 4..length / 2);
        self.push(cut, cut_off(&self.victims, cast.nodes));
        for node in self.victims.clone() {
            self.push(destroyed, Fault::Wipe(node));
            self.push(destroyed + rng.random_range(2..length / 4), Fault::Start(node));
        }
        self.push(destroyed + 1, Fault::Mend);
    }

    /// One of three nodes is down while a second one writes. That one is then rolled back, and returns
    /// with the first. The third, which knows better, comes last. All of it ends with the run's faults.
    pub(super) fn draw_unwitnessed_rollback(&mut self, rng: &mut ChaCha8Rng) {
        let mut nodes = [0, 1, 2];
        nodes.shuffle(rng);
        let [victim, witness, absent] = nodes;
        self.victims = vec![victim];
        let (mut at, Span { heal, pace, .. }) = (self.span.begin, self.span);
        let steps = [
            (0..2_000, Fault::Kill(absent)),
            (2_500..5_000, Fault::Snapshot(victim)),
            (2_000..5_000, Fault::Kill(witness)),
            (1..500, Fault::Restore(victim)),
            (1..500, Fault::Start(victim)),
            (1..500, Fault::Start(absent)),
            (1_000..15_000, Fault::Start(witness)),
        ];
        for (millis, fault) in steps {
            at += rng.random_range::<Time, _>(millis) * (SECOND / 1_000) / pace;
            if at < heal {
                self.push(at, fault);
            }
        }
    }
}

fn cut_off(side: &[usize], nodes: usize) -> Fault {
    let links = (0..nodes).flat_map(|a| (0..nodes).map(move |b| (a, b)));
    let across = links.filter(|(a, b)| side.contains(a) != side.contains(b));
    Fault::Cut(Shape::Symmetric, across.collect())
}
