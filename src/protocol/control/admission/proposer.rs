//! Asking for the place of a name, and judging who asks: see [`super::admission`] for why it is safe.
//!
//! A disk whose name is another disk in its cluster is a *claimant*: an emptied disk, or one that found
//! that it had forgotten something and goes on as another (*anew*). Either way its partitions were
//! marked as lost before, in the same batch that names its id.

use std::collections::BTreeMap;

use super::Level;
use super::admission::admission_key;
use super::admission::{Admission, Ballot, Bid, Claim, Progress, Ruling, Verdict, Vote};
use super::anew::Anew;
use super::founding::Standing;
use super::state::{Control, Pending, Timer};
use super::wire::{ControlMessage, Push};
use crate::protocol::message::PlacementTag;
use crate::protocol::step::{Change, Space};
use crate::types::{Mono, NodeId, NodeName};

/// A claimant asks about this often, in milliseconds: an attempt takes a few round trips.
const CLAIM_EVERY_MS: u64 = 700;
/// And up to this much later, so that rivals do not outbid each other for ever.
const CLAIM_SPREAD_MS: u64 = 800;
/// A claimant ends if it is told for longer than this that the disk in its place lives: what that one
/// said before it died may be under way for a while.
const TAKEN_MICROS: u64 = 6_000_000;
/// A bid may take this long: disks that are slow to sync answer it twice. After that, messages of it
/// were lost.
const BID_MICROS: u64 = 8_000_000;
/// A claimant begins this long after it has learnt that it is one, and stands back for as long after a
/// member has put it off: by then, every member that can be asked has said whether it hears the other.
const PUT_OFF_MICROS: u64 = 1_500_000;
/// What a member said of a claim is shown for so long.
const SAID_MICROS: u64 = 10_000_000;

/// This member's vote, and this disk's own claim.
#[derive(Default)]
pub(super) struct Claims {
    /// What is told of it is durable by then.
    pub(super) vote: Vote,
    /// An admission is on its way to the disk.
    admitting: bool,
    pub(super) anew: Option<Anew>,
    /// By name, what this node has proposed: the disk that it is to be, and that it is.
    pub(super) proposals: BTreeMap<NodeName, (NodeId, NodeId)>,
    /// The number that was last said to hold up a version, since this disk had voted in it.
    pub(super) settles: Option<u64>,
    /// This node has left the ring, and gives up its place.
    pub(super) departs: bool,
    /// Markers and the next id are on their way to the disk.
    pub(super) forgetting: bool,
    pub(super) bid: Option<Bid>,
    /// When the bid began.
    begun: Option<Mono>,
    /// Another's admission that members would not vote for, and when they said so.
    vetoed: Option<(Admission, Mono)>,
    /// A removal that may have been decided, as a disk has found that asks for its place: that waits behind it.
    pub(super) in_the_way: Option<Admission>,
    /// The highest round that was heard of.
    round: u64,
    /// When to bid next.
    pub(super) next: Option<Mono>,
    /// When it was told first, and last, that the disk in the place lives.
    taken: Option<(Mono, Mono)>,
    /// When a member last put it off.
    put_off: Option<Mono>,
    /// Why a member does not agree, and when it said so.
    said: Option<(String, Mono)>,
}

impl Control {
    /// If this disk is not that of its name, it asks to be; if it was replaced, it ends.
    pub(super) fn begin_claiming(&mut self) {
        match self.founding.standing() {
            // Only a disk that began anew, its markers durable, may ask for a place: a guest, whose name
            // another disk was given meanwhile, has none.
            Some(Standing::Claimant(present)) if self.claims.anew.is_none() => {
                let name = &self.identity.name;
                let why = format!("{name} joined with node ID {present} before this node did");
                self.forget(why);
            }
            Some(Standing::Claimant(present)) => {
                let (name, me) = (&self.identity.name, self.identity.id);
                let sentence = format!(
                    "the cluster knows {name} as node ID {present}, but this data directory (ID \
                     {me}) is empty or has lost data: it will replace the old ID and be rebuilt \
                     from the other replicas"
                );
                self.log(Level::Warn, sentence);
                self.claims.put_off = Some(self.now.mono);
                self.claim_at_once();
            }
            Some(Standing::Fenced(admission)) => self.cast_out(&admission),
            Some(Standing::Guest) if self.is_outlived() => {
                let name = &self.identity.name;
                let sentence = format!(
                    "{name} was removed from the cluster before this node, which had lost data, \
                     could replace it: the node quarantines its data and joins as a new member"
                );
                self.set_aside(sentence);
            }
            Some(Standing::Voter | Standing::Guest) | None => {}
        }
    }

    pub(super) fn claim_at_once(&mut self) {
        self.claims.bid = None;
        self.claims.next = Some(self.now.mono);
        self.arm(0, Timer::Claim);
    }

    /// Makes a bid for the place of this node's name, or for what it has proposed.
    pub(super) fn claim(&mut self) {
        if self.claims.next.is_none_or(|next| self.now.mono < next) {
            return;
        }
        self.claims.next = None;
        let Some(own) = self.wanted() else {
            self.claims.bid = None;
            return;
        };
        let claims_own = own.id == self.identity.id;
        let next = self.jitter(CLAIM_EVERY_MS, CLAIM_SPREAD_MS);
        self.claims.next = Some(self.now.mono.after_micros(next));
        self.arm(next, Timer::Claim);
        let begun = self.claims.begun.filter(|_| self.claims.bid.is_some());
        let under_way = begun.is_some_and(|at| self.now.mono.micros_since(at) < BID_MICROS);
        if (claims_own && self.stands_back()) || under_way {
            return;
        }
        self.claims.begun = Some(self.now.mono);
        self.claims.round += 1;
        let ballot = Ballot { round: self.claims.round, boot: self.identity.boot.0 };
        let vetoed = self.claims.vetoed.as_ref();
        let vetoed = vetoed.filter(|(_, at)| self.now.mono.micros_since(*at) < SAID_MICROS);
        let vetoed = vetoed.map(|(admission, _)| admission.clone());
        self.claims.bid = Some(Bid::new(ballot, own.clone(), vetoed));
        self.ask_members(ballot, own, false);
    }

    /// Whether a member that could be asked may still hear the disk in the place: nobody else's word
    /// makes up for that.
    fn stands_back(&self) -> bool {
        let within = |at: Option<Mono>, micros: u64| {
            at.is_some_and(|at| self.now.mono.micros_since(at) < micros)
        };
        let taken = self.claims.taken.map(|(_, last)| last);
        within(taken, SAID_MICROS) || within(self.claims.put_off, PUT_OFF_MICROS)
    }

    /// The newest live version; before the founding, none.
    pub(super) fn newest(&self) -> PlacementTag {
        self.placement().map(|version| version.tag).unwrap_or_default()
    }

    fn ask_members(&mut self, ballot: Ballot, admission: Admission, accept: bool) {
        let ordered = admission.removes() && self.to_remove() == Some(&admission.name);
        let claim = Claim { ballot, admission, accept, newest: self.newest(), ordered };
        let (me, members) = (self.identity.id, self.member_ids());
        if members.contains(&me) {
            self.claimed(me, &claim);
            // What this member itself will not vote for is put to no vote.
            if self.claims.bid.is_none() {
                return;
            }
        }
        for id in members.into_iter().filter(|id| *id != me) {
            self.say(id, ControlMessage::Claim(Box::new(claim.clone())));
        }
    }

    /// Tells a proposer, which may be this node, how its claim was judged.
    pub(super) fn rule(&mut self, to: NodeId, verdict: Box<Verdict>) {
        if to == self.identity.id {
            return self.judged(to, *verdict);
        }
        self.say(to, ControlMessage::Verdict(verdict));
    }

    pub(super) fn member_ids(&self) -> Vec<NodeId> {
        self.founding.cluster().map(|c| c.ids.values().copied().collect()).unwrap_or_default()
    }

    /// What a member last said against a claim, if that was lately.
    pub(super) fn said_against(&self) -> Option<String> {
        let (said, at) = self.claims.said.as_ref()?;
        (self.now.mono.micros_since(*at) < SAID_MICROS).then(|| said.clone())
    }

    /// A member has judged this disk's claim.
    pub(super) fn judged(&mut self, from: NodeId, verdict: Verdict) {
        let Some(cluster) = self.founding.cluster() else { return };
        let Some(by) = cluster.ids.iter().find(|(_, id)| **id == from).map(|(name, _)| name) else {
            return;
        };
        let Some(bid) = &mut self.claims.bid else { return };
        let Verdict { number, ballot, ruling } = verdict;
        if (number, ballot) != (bid.number(), bid.ballot) {
            return;
        }
        let members = cluster.ids.len();
        let progress = match ruling {
            Ruling::Promised(Some((_, voted))) if !cluster.follows(&voted) => return,
            Ruling::Promised(before) => bid.promised(from, before, members),
            Ruling::Accepted => bid.accepted(from, members),
            Ruling::Outbid(higher) => {
                self.claims.round = self.claims.round.max(higher.round);
                self.claims.bid = None;
                Progress::Waiting
            }
            Ruling::Lives(id) => {
                let claims_own = bid.own().id == self.identity.id;
                let heard = format!(
                    "{by} heard from node ID {id} in the last few seconds, so that node may \
                     still be running"
                );
                let said = match bid.anothers().filter(|another| another.removes()) {
                    Some(Admission { name, .. }) => format!(
                        "{heard}; an earlier command to remove it may have been accepted, and no \
                         node can join or be replaced until that is resolved. Stop {name}, run \
                         `coterie remove {name} --force`, and restart it to join as a new \
                         member. If there is no majority without it, leave it running and add \
                         `--accept-loss`"
                    ),
                    None if claims_own => format!("{heard}: {STOP_ONE}"),
                    None => heard,
                };
                self.vetoed(said)
            }
            Ruling::IsMember => {
                let name = &bid.anothers().unwrap_or(bid.own()).name;
                let said = format!(
                    "{by} refuses to remove {name}, which is a member: if it is permanently \
                     down, run `coterie remove {name} --force`"
                );
                self.vetoed(said)
            }
            Ruling::NotYet => {
                let sentence = format!(
                    "{by} cannot vote yet: a majority must first confirm its data, and this node \
                     must learn the current ring"
                );
                self.claims.said = Some((sentence, self.now.mono));
                // The others may suffice; if not, it is asked again at the next turn.
                self.claims.begun = None;
                Progress::Waiting
            }
        };
        match progress {
            Progress::Waiting => {}
            Progress::Ask(admission) => {
                self.ask_members(ballot, admission, true);
            }
            Progress::Chosen(admission) => {
                self.claims.bid = None;
                self.admit_durably(vec![admission]);
            }
        }
    }

    /// A member will not vote for what is asked for, and nobody else's word makes up for it: this node stands back
    /// until its next turn.
    fn vetoed(&mut self, said: String) -> Progress {
        if let Some(bid) = self.claims.bid.take()
            && let Some(anothers) = bid.anothers()
        {
            self.claims.vetoed = Some((anothers.clone(), self.now.mono));
        }
        if self.claims.said.as_ref().is_none_or(|(last, _)| *last != said) {
            self.log(Level::Warn, said.clone());
        }
        self.claims.said = Some((said, self.now.mono));
        Progress::Waiting
    }

    /// The member whose removal may have been decided before anybody learnt so: nothing else can be, until an operator orders
    /// it, or all members have answered.
    #[must_use]
    pub fn removal_to_order(&self) -> Option<&NodeName> {
        let (vetoed, at) = self.claims.vetoed.as_ref()?;
        let is_news = self.now.mono.micros_since(*at) < SAID_MICROS;
        let is_open = vetoed.number >= self.founding.cluster()?.next_number();
        (is_news && is_open && vetoed.removes() && self.is_named(&vetoed.name))
            .then_some(&vetoed.name)
    }

    /// Whether a lost disk cannot be replaced before the removal of this member is decided. Its own vote may be needed for that, so
    /// that an operator may order it though it lives.
    #[must_use]
    pub fn is_in_the_way(&self, name: &NodeName) -> bool {
        let open = self.claims.in_the_way.as_ref().zip(self.founding.cluster());
        open.is_some_and(|(removal, cluster)| {
            removal.name == *name && removal.number == cluster.next_number()
        })
    }

    /// An operator orders what members would not vote for before: they are asked again, at once.
    pub(super) fn ask_anew(&mut self) {
        self.claims.vetoed = None;
        self.claim_at_once();
    }

    /// Somebody tells which admissions there were.
    pub(super) fn told_admissions(&mut self, told: Vec<Admission>, by: &NodeName) {
        let Some(mut cluster) = self.founding.cluster().cloned() else { return };
        let mut fresh = Vec::new();
        for admission in told {
            let at = usize::try_from(admission.number.saturating_sub(1)).unwrap_or(usize::MAX);
            if cluster.admissions.get(at) == Some(&admission) {
                continue;
            }
            if !cluster.admit(admission.clone()) {
                return self.refuse(by.as_str(), "its membership history differs from this node's");
            }
            fresh.push(admission);
        }
        if !fresh.is_empty() {
            self.admit_durably(fresh);
        }
    }

    /// What is told while another is on its way to the disk will be told again.
    fn admit_durably(&mut self, admissions: Vec<Admission>) {
        if std::mem::replace(&mut self.claims.admitting, true) {
            return;
        }
        let change = |admission: &Admission| {
            let mut value = Vec::new();
            admission.encode(&mut value);
            let key = admission_key(admission.number);
            Change { space: Space::Meta, key, value: Some(value.into()) }
        };
        let changes = admissions.iter().map(change).collect();
        self.write(changes, Pending::Admitted(admissions));
    }

    /// Admissions are durable: the replaced disks are fenced from now on.
    pub(super) fn admitted(&mut self, admissions: Vec<Admission>) {
        self.claims.admitting = false;
        for admission in admissions {
            if !self.founding.admit(admission.clone()) {
                continue;
            }
            let name = &admission.name;
            // A copy of what it held is gone with a member.
            let is_loss = admission.removes() && self.is_named(name);
            let level = if is_loss { Level::Warn } else { Level::Info };
            self.log(level, self.told_of(&admission));
            if admission.reaffirms() {
                continue;
            }
            if let Some(ring) = &mut self.ring {
                ring.heard.forget(name);
            }
            self.note_record(name.clone());
        }
        // A replaced disk that still lives hears of it, too, before the others part with it.
        let known = self.founding.cluster().map(|cluster| cluster.admissions.clone());
        self.tell_all(|| Push { admissions: known.clone(), ..Push::default() });
        let ends = match self.founding.standing() {
            Some(Standing::Fenced(_)) => true,
            Some(Standing::Claimant(_)) => self.claims.anew.is_none(),
            Some(Standing::Guest) => self.is_outlived(),
            Some(Standing::Voter) | None => false,
        };
        if ends {
            return self.begin_claiming();
        }
        if self.wanted().is_some() {
            self.claim_at_once();
        }
        self.refresh_view();
    }

    /// What is logged of an admission that has become durable.
    fn told_of(&self, admission: &Admission) -> String {
        let Admission { number, name, id, predecessor } = admission;
        if admission.removes() {
            format!(
                "{name} was removed (membership change {number}); its node ID {predecessor} is \
                 fenced"
            )
        } else if admission.enters() {
            format!("{name} was admitted with node ID {id} (membership change {number})")
        } else if admission.reaffirms() {
            format!("{name} keeps node ID {id} (membership change {number})")
        } else if *id == self.identity.id {
            format!(
                "this node is now {name} (membership change {number}); the old ID {predecessor} \
                 is fenced; it accepts writes, and serves reads of each partition once that is \
                 rebuilt"
            )
        } else {
            format!("{name} now has node ID {id}; the old ID {predecessor} is fenced")
        }
    }

    /// A node that we called will say more later.
    pub(super) fn put_off(&mut self) {
        self.claims.put_off = Some(self.now.mono);
    }

    /// A node that we called says that the disk in the place that we ask for lives.
    pub(super) fn place_is_taken(&mut self, sentence: String) {
        let now = self.now.mono;
        let fresh = self.claims.taken.filter(|(_, last)| now.micros_since(*last) < SAID_MICROS);
        let since = fresh.map_or(now, |(first, _)| first);
        self.claims.taken = Some((since, now));
        if self.now.mono.micros_since(since) >= TAKEN_MICROS {
            return self.stop(sentence);
        }
        self.claims.said = Some((sentence, self.now.mono));
    }

    /// For what a claimant waits, and what would end it; none if this disk is that of its name.
    pub(super) fn claim_waits_for(&self) -> Option<String> {
        if self.claims.forgetting {
            return Some("the node has lost data and is restarting with a new node ID".to_owned());
        }
        let fresh = |at: Mono| self.now.mono.micros_since(at) < SAID_MICROS;
        let said = self.claims.said.as_ref().filter(|(_, at)| fresh(*at)).map(|(said, _)| said);
        let Some(cluster) = self.founding.cluster() else { return said.cloned() };
        let Standing::Claimant(present) = self.founding.standing()? else { return None };
        let agreed = self.claims.bid.as_ref().map_or(0, Bid::agreed);
        let majority = cluster.majority();
        let mut sentence = format!(
            "waiting to replace {} (node ID {present}): {agreed} of {majority} required members \
             have agreed",
            self.identity.name
        );
        if let Some(said) = said {
            sentence = format!("{sentence}; {said}");
        }
        let absent = |id: NodeId| self.peers.get(id).is_none_or(|peer| !peer.is_live());
        let others = cluster.ids.iter().filter(|(name, _)| **name != self.identity.name);
        let absent: Vec<&str> =
            others.filter(|(_, id)| absent(**id)).map(|(name, _)| name.as_str()).collect();
        if cluster.ids.len() - 1 - absent.len() < majority {
            let names = absent.join(", ");
            sentence = format!(
                "{sentence}; too few members are reachable: start {names} with their existing \
                 data directories. If a majority of the disks is permanently lost, save the \
                 remaining data (`coterie export --consistency one FILE` from a node that still \
                 serves) and import it into a new cluster"
            );
        }
        Some(sentence)
    }
}

pub(super) const STOP_ONE: &str =
    "two nodes have the same name; stop the one that should not run, or give it another node.name";
