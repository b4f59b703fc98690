//! Reads against a model of proposers, in which other clients act between any two requests.

use coterie_base::{NodeId, Partition};
use rand::rngs::ChaCha8Rng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::model::register::PlaceId;

const LARGE: usize = 100_000;

/// What each register holds. A value is the version that wrote it.
type State = Vec<Option<u64>>;

#[derive(Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent traits of a register")]
struct Register {
    value: Option<u64>,
    /// Zero without a record.
    version: u64,
    place: Option<Place>,
    is_written: bool,
    /// It gets only exclusive places.
    is_large: bool,
    /// It gets none, and shares its slot with the others of its kind.
    has_transactions: bool,
    /// Whether it can be deleted, or can expire.
    vanishes: bool,
    fetches: usize,
}

struct World {
    rng: ChaCha8Rng,
    registers: Vec<Register>,
    stamp: u64,
    vacancy: u64,
    /// The chance of each denial, dropped place and postponed read.
    trouble: f64,
    /// The chance that another client acts before a request.
    activity: f64,
    history: Vec<State>,
}

impl World {
    fn new(seed: u64, registers: Vec<Register>, trouble: f64, activity: f64) -> Self {
        let history = vec![registers.iter().map(|it| it.value).collect()];
        let rng = ChaCha8Rng::seed_from_u64(seed);
        Self { rng, registers, stamp: 1, vacancy: 1, trouble, activity, history }
    }

    fn random(seed: u64) -> Self {
        let rng = &mut ChaCha8Rng::seed_from_u64(!seed);
        let count = rng.random_range(2..8);
        let register = |_| {
            let value = rng.random_bool(0.5).then_some(1);
            Register {
                value,
                version: value.unwrap_or(0),
                is_written: rng.random_bool(0.6),
                is_large: rng.random_bool(0.15),
                has_transactions: rng.random_bool(0.15),
                vanishes: rng.random_bool(0.5),
                ..Register::default()
            }
        };
        let registers = (0..count).map(register).collect();
        Self::new(seed, registers, [0.0, 0.1, 0.5][rng.random_range(0..3)], 0.7)
    }

    fn keys(&self) -> Vec<RegisterKey> {
        let name = |(at, it): (usize, &Register)| {
            if it.has_transactions { format!("{{t}}{at}") } else { format!("key{at}") }
        };
        let names = self.registers.iter().enumerate().map(name);
        names.map(|name| RegisterKey::new(name.as_bytes()).unwrap()).collect()
    }

    fn let_others_act(&mut self) {
        while self.rng.random_bool(self.activity) {
            let at = self.rng.random_range(0..self.registers.len());
            let register = &mut self.registers[at];
            if self.rng.random_bool(self.trouble / 4.0) {
                register.place = None;
            }
            if !register.is_written {
                continue;
            }
            self.stamp += 1;
            // A place holds back writes, but neither expiry nor GC.
            match self.rng.random_range(0..3) {
                0 if register.vanishes && register.value.is_some() => {
                    (register.value, register.version) = (None, self.stamp);
                }
                0 | 1 if register.value.is_none() && register.version != 0 => {
                    (register.version, self.vacancy) = (0, self.stamp);
                }
                _ if register.place.is_none() => {
                    (register.value, register.version) = (Some(self.stamp), self.stamp);
                }
                _ => {}
            }
            self.history.push(self.registers.iter().map(|it| it.value).collect());
        }
    }

    fn claim(&mut self, at: usize, access: Access) -> Reservation {
        self.let_others_act();
        let register = &mut self.registers[at];
        assert_eq!(register.place, None, "a place is claimed twice");
        if register.has_transactions
            || register.is_large && access != Access::Replace
            || self.rng.random_bool(self.trouble)
        {
            return Reservation::Busy;
        }
        self.stamp += 1;
        let place = Place { proposer: NodeId(1), partition: Partition(0), id: PlaceId(self.stamp) };
        register.place = Some(place);
        Reservation::Granted(place)
    }

    fn read(&mut self, read: Read, values: &mut State) -> Outcome {
        self.let_others_act();
        let register = &mut self.registers[read.entry];
        if read.place.is_some() && read.place != register.place {
            return Outcome::Lost;
        } else if self.rng.random_bool(self.trouble / 4.0) {
            return Outcome::Postponed;
        }
        register.place.take_if(|it| Some(*it) == read.place);
        if read.fetches {
            values[read.entry] = register.value;
            register.fetches += 1;
        }
        let version = if register.version == 0 { self.vacancy } else { register.version };
        let exists = register.value.is_some();
        let bytes = if register.is_large && exists { LARGE } else { 10 };
        Outcome::Found(Sighting { version, exists }, read.fetches.then_some(bytes))
    }

    fn release(&mut self, places: &[Place]) {
        self.registers.iter_mut().for_each(|it| _ = it.place.take_if(|it| places.contains(it)));
    }

    /// The values and the number of passes, unless the read gives up.
    fn multi_read(&mut self, required: usize) -> Option<(State, u32)> {
        let mut read = MultiRead::new(self.keys(), required);
        let mut values = vec![None; self.registers.len()];
        let count = loop {
            let action = read.next(self.rng.random_range(1..9), false);
            self.release(&read.take_spare_places());
            match action {
                Action::Claim(claims) => {
                    for (at, claim) in claims {
                        read.on_claim(at, self.claim(at, claim.access));
                    }
                }
                Action::Pivot(entries) => {
                    self.let_others_act();
                    let has_succeeded = !self.rng.random_bool(self.trouble / 4.0);
                    for at in entries {
                        values[at] = self.registers[at].value.filter(|_| has_succeeded);
                    }
                    read.on_pivot(has_succeeded);
                }
                Action::Read(mut reads) => {
                    reads.shuffle(&mut self.rng);
                    for it in reads {
                        read.on_read(it.entry, self.read(it, &mut values));
                    }
                }
                Action::Pause(_) => assert!(self.registers.iter().all(|it| it.place.is_none())),
                Action::Done(count) => break Some(count),
                Action::GiveUp => break None,
            }
        };
        assert!(self.registers.iter().all(|it| it.place.is_none()), "a place is left");
        assert!(count.is_none_or(|count| count >= required));
        count.map(|count| (values[..count].to_vec(), read.pass))
    }

    fn read_key_by_key(&mut self) -> State {
        let count = self.registers.len();
        let read = |at: usize| {
            self.let_others_act();
            self.registers[at].value
        };
        (0..count).map(read).collect()
    }

    fn has_existed(&self, values: &[Option<u64>]) -> bool {
        self.history.iter().any(|state| state.starts_with(values))
    }
}

fn quiet() -> Register {
    Register { value: Some(1), version: 1, ..Register::default() }
}

fn hot() -> Register {
    Register { is_written: true, ..quiet() }
}

/// Twenty registers, of which all but these are quiet.
fn among_quiet(seed: u64, others: &[Register], trouble: f64) -> World {
    let registers = others.iter().cloned().chain(std::iter::repeat_with(quiet)).take(20);
    World::new(seed, registers.collect(), trouble, 0.9)
}

#[test]
fn a_multi_read_shows_one_instant_while_reading_key_by_key_does_not() {
    let (mut answered, mut torn) = (0, 0);
    for seed in 0..5_000 {
        let mut world = World::random(seed);
        let required = world.registers.len() - usize::from(seed % 4 == 0);
        if let Some((values, _)) = world.multi_read(required) {
            assert!(world.has_existed(&values), "seed {seed}: {values:?}");
            answered += 1;
        } else {
            let keeps_expiring = world.registers.iter().any(|it| it.is_written && it.vanishes);
            assert!(world.trouble > 0.0 || keeps_expiring, "seed {seed}: writers alone stop it");
        }
        let mut world = World::random(seed);
        let values = world.read_key_by_key();
        torn += usize::from(!world.has_existed(&values));
    }
    assert!(answered > 4_000 && torn > 500, "{answered} answered, {torn} torn");
}

#[test]
fn with_places_one_pass_is_enough_however_many_registers_are_written() {
    for seed in 0..20 {
        let mut world = among_quiet(seed, &vec![hot(); 20], 0.0);
        assert_eq!(world.multi_read(20).map(|it| it.1), Some(1));
    }
}

#[test]
fn a_read_succeeds_while_large_or_transactional_registers_are_written() {
    let large = Register { is_large: true, ..hot() };
    let tagged = Register { has_transactions: true, ..hot() };
    for others in [
        vec![large.clone()],
        vec![large.clone(), large.clone(), large],
        vec![tagged.clone(), tagged.clone()],
        vec![tagged.clone(), tagged, hot(), hot()],
    ] {
        for seed in 0..50 {
            let mut world = among_quiet(seed, &others, 0.0);
            let (values, _) = world.multi_read(20).expect("it succeeds");
            assert!(world.has_existed(&values), "seed {seed}");
        }
    }
}

#[test]
fn a_large_value_that_does_not_change_is_fetched_once() {
    for seed in 0..50 {
        let mut world =
            among_quiet(seed, &[Register { is_large: true, ..quiet() }, hot(), hot()], 0.01);
        assert!(world.multi_read(20).is_some_and(|(_, passes)| passes > 1));
        assert_eq!(world.registers[0].fetches, 1);
    }
}

#[test]
fn a_long_read_holds_only_the_registers_that_change() {
    let keys = (0..=EAGER_HOLDS_MAX).map(|at| RegisterKey::new(at.to_string().as_bytes()).unwrap());
    let mut read = MultiRead::new(keys.collect(), EAGER_HOLDS_MAX + 1);
    for pass in 1..=2 {
        let Action::Read(reads) = read.next(usize::MAX, false) else { panic!("it claims") };
        for Read { entry, .. } in reads {
            let version = if entry < 2 { pass } else { 1 };
            read.on_read(entry, Outcome::Found(Sighting { version, exists: true }, Some(1)));
        }
        assert_eq!(read.next(1, false), Action::Pause(Duration::ZERO));
    }
    let Action::Claim(claims) = read.next(1, false) else { panic!("it claims nothing") };
    assert_eq!(claims.iter().map(|it| it.0).collect::<Vec<_>>(), [0, 1]);
}

#[test]
fn a_read_that_cannot_succeed_gives_up_after_a_bounded_number_of_passes() {
    for (is_overdue, passes) in [(false, PASSES_MAX), (true, PASSES_MIN)] {
        let keys = ["a", "b"].map(|name| RegisterKey::new(name.as_bytes()).unwrap());
        let (mut read, mut paused) = (MultiRead::new(keys.into(), 2), Duration::ZERO);
        for version in 1.. {
            let found = Outcome::Found(Sighting { version, exists: true }, Some(1));
            match read.next(2, is_overdue) {
                Action::Claim(all) => {
                    all.iter().for_each(|it| read.on_claim(it.0, Reservation::Busy));
                }
                Action::Read(all) => all.iter().for_each(|it| read.on_read(it.entry, found)),
                Action::Pause(pause) => paused += pause,
                Action::GiveUp => break,
                action @ (Action::Pivot(_) | Action::Done(_)) => panic!("{action:?}"),
            }
        }
        assert!(read.pass == passes && paused < Duration::from_secs(1));
    }
}

#[test]
fn a_read_whose_registers_expire_in_their_places_tries_again_at_once() {
    let keys = ["a", "b"].map(|name| RegisterKey::new(name.as_bytes()).unwrap());
    let mut read = MultiRead::new(keys.into(), 2);
    for stamp in 1.. {
        let place = Place { proposer: NodeId(1), partition: Partition(0), id: PlaceId(stamp) };
        let expired = Outcome::Found(Sighting { version: stamp, exists: false }, Some(1));
        match read.next(2, false) {
            Action::Claim(all) => {
                all.iter().for_each(|it| read.on_claim(it.0, Reservation::Granted(place)));
            }
            Action::Read(all) => all.iter().for_each(|it| read.on_read(it.entry, expired)),
            Action::Pause(pause) => assert_eq!(pause, Duration::ZERO),
            Action::GiveUp => break,
            action @ (Action::Pivot(_) | Action::Done(_)) => panic!("{action:?}"),
        }
    }
}
