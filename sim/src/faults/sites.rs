//! Faults that take a part of the cluster away while its clients keep working.

use rand::RngExt;
use rand::rngs::ChaCha8Rng;
use rand::seq::SliceRandom;

use super::inject::{Fault, Shape};
use super::plan::{Cast, Plan};
use crate::model::clock::SECOND;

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
}

fn cut_off(side: &[usize], nodes: usize) -> Fault {
    let links = (0..nodes).flat_map(|a| (0..nodes).map(move |b| (a, b)));
    let across = links.filter(|(a, b)| side.contains(a) != side.contains(b));
    Fault::Cut(Shape::Symmetric, across.collect())
}
