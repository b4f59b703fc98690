//! The network between the nodes: what becomes of each message.
//!
//! ```text
//!   send ──▶ link cut? ──▶ queue ──▶ lost? ──▶ once or twice ──▶ each: latency, perhaps late, perhaps damaged
//! ```
//!
//! A link is directed, so a partition may be one-way. Whether it is cut is decided when the
//! message is sent: what is under way arrives, and a message that is five seconds late may well
//! cross a partition, a restart, or both.
//!
//! A link with a bandwidth carries one message after the other, and drops what does not fit its queue.

use coterie_protocol::step::BUSY_REPORT_MICROS;
use rand::{Rng, RngExt};

use super::clock::{SECOND, Time};
use super::tally::{FaultCounts, FaultKind};

/// How the network behaves. Probabilities in thousandths.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Weather {
    /// The shortest way, in microseconds.
    pub latency_min: u64,
    /// The longest way of an ordinary message.
    pub latency_max: u64,
    /// Lost: at most 300.
    pub loss: u32,
    /// Delivered twice, or more: at most 500.
    pub duplication: u32,
    /// Overtaken by those behind it: held back up to 10 ms.
    pub reorder: u32,
    /// Late by up to `delay_max`.
    pub delay: u32,
    /// At most five seconds, in microseconds.
    pub delay_max: u64,
    /// Bits flipped on the way; the frame's checksum catches it, so it counts as lost.
    pub corruption: u32,
}

/// A message that is held back this much longer than others counts as delayed.
const LATE: Time = 50_000;
/// A message that is overtaken by others waits no longer than this.
const REORDER_MAX: Time = 10_000;
/// The longest delay of a message.
pub(crate) const DELAY_MAX: Time = 5_000_000;

/// What becomes of one copy of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It arrives after so long.
    Arrives(Time),
    /// It arrives after so long, with a bit flipped.
    Damaged(Time),
}

/// What is wrong with all links of one node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BadLinks {
    /// In thousandths.
    pub(crate) loss: u32,
    pub(crate) delay: Time,
    /// Bytes in a second of the world, for each link and direction. `None` is unlimited.
    pub(crate) bandwidth: Option<u64>,
    /// A message is dropped if it would wait longer than this for its turn. `None` is unlimited.
    pub(crate) queue_max: Option<Time>,
}

/// The messages that wait for a link with a bandwidth.
#[derive(Clone, Copy, Debug, Default)]
struct Queue {
    empty_at: Time,
    /// The busy time that its receiver has not reported yet.
    unreported: Time,
}

/// How a link carries one message. Times count from now.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Passage {
    /// When the last byte has been sent.
    pub(crate) sent: Time,
    /// When the receiver reports the link as busy.
    pub(crate) reports: Vec<Time>,
}

/// The links and their state.
#[derive(Clone, Debug)]
pub(crate) struct Network {
    nodes: usize,
    cut: Vec<bool>,
    /// Further microseconds on the way, per link: some pairs are far apart.
    far: Vec<Time>,
    /// What a message that a cut link drops counts as.
    pub(crate) shape: Option<FaultKind>,
    pub(crate) weather: Weather,
    /// By node.
    pub(crate) bad_links: Vec<BadLinks>,
    pub(crate) took_effect: FaultCounts,
    /// When the last message so far arrives, per link.
    last: Vec<Time>,
    queues: Vec<Queue>,
    /// The bytes that links with a bandwidth have carried.
    pub(crate) carried_slowly: u64,
}

impl Weather {
    /// A network at its best.
    #[must_use]
    pub fn calm() -> Self {
        Self {
            latency_min: 100,
            latency_max: 400,
            loss: 0,
            duplication: 0,
            reorder: 0,
            delay: 0,
            delay_max: 0,
            corruption: 0,
        }
    }

    /// Some weather: each trouble is in it or not, at a random rate.
    pub(crate) fn random(rng: &mut impl Rng) -> Self {
        let some = |rng: &mut dyn Rng, max: u32| {
            if rng.random_ratio(1, 2) { 0 } else { rng.random_range(0..=max) }
        };
        let latency_min = 25 * rng.random_range(1..=10);
        Self {
            latency_min,
            latency_max: latency_min * rng.random_range(1..=20),
            loss: some(rng, 300),
            duplication: some(rng, 500),
            reorder: some(rng, 500),
            delay: some(rng, 50),
            delay_max: rng.random_range(50_000..=DELAY_MAX),
            corruption: some(rng, 30),
        }
    }
}

impl Network {
    pub(crate) fn new(nodes: usize, weather: Weather) -> Self {
        Self {
            nodes,
            cut: vec![false; nodes * nodes],
            far: vec![0; nodes * nodes],
            shape: None,
            bad_links: vec![BadLinks::default(); nodes],
            weather,
            took_effect: FaultCounts::default(),
            last: vec![0; nodes * nodes],
            queues: vec![Queue::default(); nodes * nodes],
            carried_slowly: 0,
        }
    }

    fn link(&self, from: usize, to: usize) -> usize {
        from * self.nodes + to
    }

    /// Puts some pairs further apart.
    pub(crate) fn stretch(&mut self, from: usize, to: usize, micros: Time) {
        let link = self.link(from, to);
        self.far[link] = micros;
    }

    /// Puts node `i` in zone `i % 3`, with so many microseconds each way between the zones.
    pub(crate) fn separate_zones(&mut self, micros: Time) {
        for from in 0..self.nodes {
            for to in 0..self.nodes {
                self.stretch(from, to, if from % 3 == to % 3 { 0 } else { micros });
            }
        }
    }

    /// Cuts or mends one direction.
    pub(crate) fn set_cut(&mut self, from: usize, to: usize, cut: bool) {
        let link = self.link(from, to);
        self.cut[link] = cut;
    }

    /// Mends everything.
    pub(crate) fn mend(&mut self) {
        self.shape = None;
        self.cut.fill(false);
    }

    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut[self.link(from, to)]
    }

    /// Whether both directions are open.
    pub(crate) fn is_open(&self, a: usize, b: usize) -> bool {
        !self.is_cut(a, b) && !self.is_cut(b, a)
    }

    /// How long an ordinary way takes now.
    pub(crate) fn latency(&self, from: usize, to: usize, rng: &mut impl Rng) -> Time {
        let weather = &self.weather;
        let way = rng.random_range(weather.latency_min..=weather.latency_max);
        way + self.far[self.link(from, to)]
            + self.bad_links[from].delay.max(self.bad_links[to].delay)
    }

    /// Whether a link is cut, asked for a message that is to take it.
    pub(crate) fn drops(&mut self, from: usize, to: usize) -> bool {
        let cut = self.is_cut(from, to);
        if let Some(shape) = self.shape.filter(|_| cut) {
            self.took_effect.count(shape);
        }
        cut
    }

    /// How long a message that is sent at `now` waits for its turn.
    pub(crate) fn backlog(&self, now: Time, from: usize, to: usize) -> Time {
        self.queues[self.link(from, to)].empty_at.saturating_sub(now)
    }

    /// Queues so many bytes, unless the queue is full. The nodes live at `pace`.
    pub(crate) fn enqueue(
        &mut self,
        now: Time,
        (from, to): (usize, usize),
        bytes: u64,
        pace: u64,
    ) -> Option<Passage> {
        let ends = [self.bad_links[from], self.bad_links[to]];
        let bandwidth = ends.iter().filter_map(|it| it.bandwidth).min();
        let Some(bandwidth) = bandwidth.filter(|_| !self.is_cut(from, to)) else {
            return Some(Passage::default());
        };
        let (start, link) = (self.backlog(now, from, to), self.link(from, to));
        if ends.iter().filter_map(|it| it.queue_max).any(|most| start > most) {
            return None;
        }
        self.carried_slowly += bytes;
        let (queue, every) = (&mut self.queues[link], BUSY_REPORT_MICROS / pace);
        let sent = start + bytes * SECOND / bandwidth;
        let first = start + every - queue.unreported;
        let reports = (first..=sent).step_by(every.try_into().unwrap_or(usize::MAX)).collect();
        *queue =
            Queue { empty_at: now + sent, unreported: (queue.unreported + sent - start) % every };
        Some(Passage { sent, reports })
    }

    /// What becomes of a message that is sent at `now`: one fate for each copy that arrives.
    pub(crate) fn fates(
        &mut self,
        now: Time,
        from: usize,
        to: usize,
        rng: &mut impl Rng,
    ) -> Vec<Fate> {
        let chance = |rng: &mut dyn Rng, rate: u32| rate > 0 && rng.random_range(0..1000) < rate;
        if self.drops(from, to) {
            return Vec::new();
        }
        if chance(
            rng,
            self.weather.loss.max(self.bad_links[from].loss).max(self.bad_links[to].loss),
        ) {
            self.took_effect.count(FaultKind::Loss);
            return Vec::new();
        }
        let mut copies = 1;
        while copies < 4 && chance(rng, self.weather.duplication) {
            self.took_effect.count(FaultKind::Duplication);
            copies += 1;
        }
        let mut fates = Vec::with_capacity(copies);
        let link = self.link(from, to);
        for _ in 0..copies {
            let mut way = self.latency(from, to, rng);
            if chance(rng, self.weather.reorder) {
                way += rng.random_range(0..REORDER_MAX);
            }
            if chance(rng, self.weather.delay) {
                let delay = rng.random_range(0..=self.weather.delay_max);
                if delay >= LATE {
                    self.took_effect.count(FaultKind::Delay);
                }
                way += delay;
            }
            if now + way < self.last[link] {
                self.took_effect.count(FaultKind::Reorder);
            }
            self.last[link] = self.last[link].max(now + way);
            let damaged = chance(rng, self.weather.corruption);
            if damaged {
                self.took_effect.count(FaultKind::Corruption);
            }
            fates.push(if damaged { Fate::Damaged(way) } else { Fate::Arrives(way) });
        }
        fates
    }

    /// When the last message that is under way arrives.
    pub(crate) fn last_arrival(&self) -> Time {
        self.last.iter().copied().max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::ChaCha8Rng;

    use super::*;

    #[test]
    fn a_cut_link_carries_nothing_and_only_in_its_direction() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut network = Network::new(3, Weather::calm());
        network.set_cut(0, 1, true);
        assert!(network.fates(0, 0, 1, &mut rng).is_empty());
        assert_eq!(network.fates(0, 1, 0, &mut rng).len(), 1);
        assert!(!network.is_open(1, 0));
        network.mend();
        assert!(network.is_open(1, 0));
    }

    #[test]
    fn a_slow_link_carries_one_message_after_the_other_until_its_queue_is_full() {
        let mut network = Network::new(3, Weather::calm());
        network.bad_links[1] =
            BadLinks { bandwidth: Some(1_000), queue_max: Some(200_000), ..BadLinks::default() };
        let mut send = |link| network.enqueue(0, link, 150, 1);
        let first = Passage { sent: 150_000, reports: vec![100_000] };
        assert_eq!(send((0, 1)), Some(first));
        assert_eq!(send((0, 1)), Some(Passage { sent: 300_000, reports: vec![200_000, 300_000] }));
        assert_eq!(send((0, 1)), None);
        assert_eq!(send((1, 0)).unwrap().sent, 150_000);
        assert_eq!(send((0, 2)), Some(Passage::default()));
    }

    #[test]
    fn rates_of_loss_and_duplication_are_what_was_asked_for() {
        let mut rng = ChaCha8Rng::seed_from_u64(2);
        let weather = Weather { loss: 300, duplication: 500, ..Weather::calm() };
        let mut network = Network::new(2, weather);
        let (mut lost, mut twice) = (0, 0);
        for _ in 0..10_000 {
            match network.fates(0, 0, 1, &mut rng).len() {
                0 => lost += 1,
                1 => {}
                _ => twice += 1,
            }
        }
        assert!((2_700..3_300).contains(&lost), "{lost} of 10,000 lost");
        assert!((3_200..3_800).contains(&twice), "{twice} of 10,000 came more than once");
    }
}
