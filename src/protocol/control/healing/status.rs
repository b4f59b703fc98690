//! The state of healing, and the reason for each guard, as operators see them.

use coterie_base::NodeName;

use super::guards::{Guard, HealingVerdict};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct HealingStatus {
    /// The delay. Zero if healing is off.
    pub after_ms: u64,
    /// What is left of the hold.
    pub hold_ms: u64,
    /// Only the membership coordinator has one, while a member is down or out.
    pub activity: Option<Activity>,
    /// Why new nodes do not join yet, a sentence for each. Only the membership coordinator knows.
    pub waiting_joins: Vec<String>,
    /// The members that healing has removed, until they return or an operator accepts it.
    pub removed: Vec<Removal>,
    /// How much longer tombstone GC waits for removed members.
    pub gc_pause_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Removal {
    pub name: String,
    pub ago_ms: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Activity {
    pub state: HealingState,
    /// The name of the guard if it is blocked, and otherwise empty.
    pub guard: String,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealingState {
    Off,
    Waiting,
    Blocked,
    Copying,
    Removing,
    Returning,
}

impl HealingState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Waiting => "waiting",
            Self::Blocked => "blocked",
            Self::Copying => "copying",
            Self::Removing => "removing",
            Self::Returning => "returning",
        }
    }
}

impl Activity {
    pub(super) fn of(verdict: &HealingVerdict, dead: &NodeName) -> Self {
        match verdict {
            HealingVerdict::Off => {
                Self::new(HealingState::Off, format!("healing is off, so {dead} stays a member"))
            }
            HealingVerdict::Wait(ms) => Self::new(
                HealingState::Waiting,
                format!(
                    "the other members remove {dead} if it stays down for another {}",
                    duration(*ms)
                ),
            ),
            HealingVerdict::NeedsReports => Self::new(
                HealingState::Waiting,
                format!("checking whether {dead} can be removed safely"),
            ),
            HealingVerdict::Blocked(guard) => {
                let (guard, why) = explain(guard, dead);
                Self {
                    guard: guard.to_owned(),
                    ..Self::new(HealingState::Blocked, format!("{dead} is not removed: {why}"))
                }
            }
            HealingVerdict::TakeOut | HealingVerdict::Copying => Self::new(
                HealingState::Copying,
                format!(
                    "the other members are restoring the copies that {dead} held, and then remove it"
                ),
            ),
            HealingVerdict::Remove => Self::new(
                HealingState::Removing,
                format!("the copies that {dead} held are restored; removing it"),
            ),
        }
    }

    pub(super) fn returning(name: &NodeName) -> Self {
        let text =
            format!("{name} has returned while it was being removed, and is handing off its data");
        Self::new(HealingState::Returning, text)
    }

    fn new(state: HealingState, text: String) -> Self {
        Self { state, guard: String::new(), text }
    }
}

/// The name of a guard, and its reason.
pub fn explain(guard: &Guard, dead: &NodeName) -> (&'static str, String) {
    match guard {
        Guard::Hold => ("hold", "healing is on hold".into()),
        Guard::SecondMember(other) => (
            "members_down",
            format!("{other} is also down or cut off, so this may be a network partition"),
        ),
        Guard::Heard(by) => ("heard", format!("{by} still hears from it")),
        Guard::Rebuilding(other) => (
            "rebuilding",
            format!(
                "{other} is starting, or has not received all its data, and may need that of {dead}"
            ),
        ),
        Guard::Replicas(wanted @ 0..3) => (
            "replicas",
            format!("with a replication factor of {wanted}, it may hold the only copy of a write"),
        ),
        Guard::Replicas(wanted) => {
            ("replicas", format!("too few members would remain for {wanted} copies"))
        }
        Guard::Zone(zone) => ("zone", format!("it is the last member in zone {zone:?}")),
        Guard::Shrunk(baseline) => {
            ("shrunk", format!("the ring would lose more than a quarter of its {baseline} members"))
        }
        Guard::RingChange => ("ring_change", "too many ring changes are in progress".into()),
        Guard::WouldFill(forecast) => ("disk", format!("with a safety margin, {forecast}")),
        Guard::Low(other) => {
            ("disk", format!("the copy has paused because {other} is nearly full"))
        }
        Guard::UnknownSpace(other) => ("disk", format!("{other} does not report its free space")),
    }
}

/// Rounded up, to seconds or minutes.
fn duration(ms: u64) -> String {
    match ms.div_ceil(1000) {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds.div_ceil(60)),
    }
}
