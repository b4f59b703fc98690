//! What happens in a cluster's life.

use coterie_proto::Act;
use coterie_protocol::control::{AdminCommand, PolicyChange};
use coterie_protocol::model::majority;
use coterie_protocol::ring::Change;
use coterie_protocol::wire::PlacementTag;
use rand::RngExt;
use rand::rngs::ChaCha8Rng;
use rand::seq::{IndexedRandom, SliceRandom};

use super::cluster::{Cluster, HEAL_AFTER};
use super::follow::Operator;
use crate::model::clock::{SECOND, Time};
use crate::report::totals::Totals;

/// A node that was removed rejoins within this time.
const REJOIN_MAX: Time = 25 * SECOND;
/// An empty node that is going to bootstrap a cluster has done so after this time.
const EMPTY_START: Time = 10 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// So many nodes are added.
    Grow(usize),
    /// A node with little room is added.
    GrowSmall,
    /// The oldest member is decommissioned.
    Shrink,
    /// The host of the oldest member is taken away for repair.
    Retire,
    /// The same for any member.
    Away,
    /// The same for all members of a zone, or else for two members.
    ZoneAway,
    Crash,
    DestroyDisk,
    /// The initial members restart on empty directories, with the settings of their first start.
    EmptyInitialMembers,
    /// A member crashes while the largest minority is down, and the others lose their disks.
    LoseWitnesses,
    /// An absent host returns, with its old disk or an empty one.
    Return,
    /// Most members are put back to snapshots.
    RollBack,
    /// Most disks are now full.
    Fill,
    Cut,
    Hold,
    TurnOffHealing,
    /// The replication factor changes.
    Copies(u8),
    /// So many seconds pass.
    Pause(u64),
}

/// Events that overlap, because the operator acts only after the last.
#[derive(Clone, Debug)]
pub(super) struct Stage(pub Vec<Event>);

/// A history, a crisis, and the return of the hosts that were away.
pub(super) fn draw(founders: usize, rng: &mut ChaCha8Rng) -> Vec<Stage> {
    use Event::{
        Away, Copies, Crash, Cut, DestroyDisk, EmptyInitialMembers, Fill, Grow, GrowSmall, Hold,
        LoseWitnesses, Pause, Retire, Return, RollBack, Shrink, TurnOffHealing, ZoneAway,
    };
    let mut stages = Vec::new();
    if founders == 1 || rng.random_ratio(1, 4) {
        stages.push(vec![Grow(rng.random_range(1..=2) + if founders == 1 { 2 } else { 0 })]);
    }
    stages.extend((founders == 1).then(|| vec![Copies(3)]));
    for _ in 0..[0, 0, 1, 1, 2, 3][rng.random_range(0..6)] {
        stages.push(
            [vec![Retire], vec![Grow(1), Pause(4), Shrink], vec![Grow(1), Retire]]
                [rng.random_range(0..3)]
            .clone(),
        );
    }
    let any = [
        Grow(1),
        GrowSmall,
        Shrink,
        Away,
        Away,
        ZoneAway,
        Crash,
        DestroyDisk,
        DestroyDisk,
        Return,
        Fill,
        Cut,
        Hold,
        TurnOffHealing,
    ];
    let pause = |rng: &mut ChaCha8Rng| Pause([0, 1, 3, 6, 10][rng.random_range(0..5)]);
    let mut pick = || [any[rng.random_range(0..any.len())], pause(rng)];
    let (first, second) = (pick(), pick());
    match rng.random_range(0..20) {
        0 => stages.extend([vec![Retire], vec![Hold, Pause(2), Crash, Pause(3), Return]]),
        1 => stages.extend([vec![Retire], vec![Copies(1)], vec![DestroyDisk], vec![Return]]),
        2 => stages.push(vec![ZoneAway, Pause(8), Return, Pause(6)]),
        3 => stages.push(vec![RollBack]),
        4 | 5 => stages.push(
            [[Fill, Pause(1), Away, pause(rng)], [first[0], first[1], Grow(1), pause(rng)]]
                .concat(),
        ),
        6 => stages.push(vec![Fill, Pause(1), Away]),
        7 => stages.push(vec![TurnOffHealing, Pause(2), Retire]),
        8 => stages.push(vec![DestroyDisk; 3]),
        9 => stages.extend([vec![Grow(1)], vec![EmptyInitialMembers, pause(rng)]]),
        19 => stages.push(vec![LoseWitnesses]),
        _ => stages.push([first, second].concat()),
    }
    stages.extend((0..rng.random_range(0..=2)).map(|_| vec![Return]));
    stages.into_iter().map(Stage).collect()
}

impl Stage {
    /// An operator with limited means. New nodes are always at hand, so they must be enough wherever one
    /// member is gone and the others are at worst full.
    pub(super) fn operator(&self, cluster: &mut Cluster) -> Operator {
        let is_mild = |it: &&Event| {
            matches!(
                it,
                Event::Grow(_)
                    | Event::Fill
                    | Event::Hold
                    | Event::TurnOffHealing
                    | Event::Pause(_)
            )
        };
        let faults: Vec<&Event> = self.0.iter().filter(|it| !is_mild(it)).collect();
        let mut unable = Vec::new();
        if faults == [&Event::Retire] {
            unable.extend([Act::Replace, Act::FreeSpace]);
            unable.extend(cluster.rng.random_ratio(3, 4).then_some(Act::Remove));
        } else if matches!(faults[..], [] | [Event::Away]) && cluster.rng.random_ratio(2, 3) {
            unable.extend([Act::Replace, Act::FreeSpace]);
        }
        Operator::new(unable, cluster.rng.random_ratio(1, 4))
    }
}

impl Cluster {
    pub(super) fn inflict(&mut self, event: Event, totals: &mut Totals) -> Result<(), String> {
        self.say(|| format!("{event:?}"));
        let mut running = self.running_members();
        let oldest = running.first().copied();
        running.shuffle(&mut self.rng);
        // Some member stays, or nobody could be asked.
        let victims = running.get(1..).unwrap_or_default();
        match event {
            Event::Grow(count) => {
                (0..count.min(self.unused_hosts())).for_each(|_| self.add_node(None, 1, None));
            }
            Event::GrowSmall if self.unused_hosts() > 0 => {
                let bytes = self.rng.random_range(1_000..8_000);
                self.add_node(None, 1, Some(bytes));
            }
            Event::Shrink => {
                let name = oldest.map(|at| self.world.nodes[at].name.clone());
                name.into_iter()
                    .for_each(|name| _ = self.admin_command(|_| AdminCommand::Decommission(name)));
            }
            Event::Retire => {
                oldest.into_iter().filter(|_| running.len() > 2).for_each(|at| self.take_away(at));
            }
            Event::Away => victims.iter().take(1).for_each(|&at| self.take_away(at)),
            Event::ZoneAway => self.zone_of(victims).into_iter().for_each(|at| self.take_away(at)),
            Event::Crash => victims.iter().take(1).for_each(|&at| self.world.kill(at)),
            Event::DestroyDisk => victims.iter().take(1).for_each(|&at| self.destroy_disk(at)),
            Event::EmptyInitialMembers => return self.empty_initial_members(&running),
            Event::LoseWitnesses => return self.lose_witnesses(&running),
            Event::Return => return self.bring_back(totals),
            Event::RollBack => return self.roll_back(&running),
            Event::Fill => {
                running.retain(|_| self.rng.random_ratio(5, 6));
                running.iter().for_each(|&at| self.set_free(at, 0));
            }
            Event::Cut => {
                if let [a, b, _, ..] = running[..] {
                    self.world.network.set_cut(a, b, true);
                    self.world.network.set_cut(b, a, true);
                }
            }
            Event::Hold => _ = self.change_policy(None, Some(3_600_000)),
            Event::TurnOffHealing => _ = self.change_policy(Some(0), None),
            Event::Copies(replicas) => {
                let change = Change { replicas: Some(replicas), ..Change::default() };
                _ = self.admin_command(|expected| AdminCommand::Apply { expected, change });
                return self.run(SECOND);
            }
            Event::Pause(seconds) => return self.run(seconds * SECOND),
            Event::GrowSmall => {}
        }
        Ok(())
    }

    fn take_away(&mut self, at: usize) {
        self.world.kill(at);
        self.hosts.away.insert(at);
    }

    fn destroy_disk(&mut self, at: usize) {
        self.world.wipe(at);
        self.hosts.lost.insert(at);
    }

    fn empty_initial_members(&mut self, running: &[usize]) -> Result<(), String> {
        let founders = self.world.config.founders;
        let emptied: Vec<usize> = running.iter().copied().filter(|at| *at < founders).collect();
        if emptied.len() == running.len() {
            return Ok(());
        }
        emptied.iter().for_each(|&at| self.world.wipe(at));
        emptied.iter().for_each(|&at| self.world.start(at));
        self.run(EMPTY_START)?;
        // The advice for a lost majority is about disks that are known to be destroyed.
        if running.len() - emptied.len() < majority(self.members().len()) {
            emptied.iter().for_each(|&at| self.destroy_disk(at));
        }
        Ok(())
    }

    /// Only among an odd number of members are the survivors a majority.
    fn lose_witnesses(&mut self, members: &[usize]) -> Result<(), String> {
        if members.len().is_multiple_of(2) {
            return Ok(());
        }
        let (witnesses, survivors) = members.split_at(members.len() / 2);
        survivors[1..].iter().for_each(|&at| self.world.kill(at));
        self.run(3 * SECOND)?;
        self.world.kill(survivors[0]);
        witnesses.iter().for_each(|&at| self.destroy_disk(at));
        survivors.iter().for_each(|&at| self.world.start(at));
        Ok(())
    }

    fn zone_of(&self, victims: &[usize]) -> Vec<usize> {
        let hosts = self.world.lifecycle.as_ref().map(|it| &it.hosts);
        let zone = |at: &usize| {
            hosts.and_then(|it| it.get(at)).map(|it| &it.member.zone).filter(|it| !it.is_empty())
        };
        let lost = victims.first().and_then(zone);
        let members = victims.iter().filter(|at| zone(at) == lost).copied();
        members.take(if lost.is_some() { usize::MAX } else { 2 }).collect()
    }

    /// One more running node never lowers availability.
    fn bring_back(&mut self, totals: &mut Totals) -> Result<(), String> {
        let away: Vec<usize> = self.hosts.away.iter().copied().collect();
        let Some(&at) = away.choose(&mut self.rng) else { return Ok(()) };
        let is_degraded = self.running_members().len() < self.members().len();
        let must_serve = is_degraded && !self.is_member(at) && self.takes_writes();
        self.return_host(at);
        let end = self.world.time + self.world.paced(REJOIN_MAX);
        while must_serve && !self.is_member(at) && self.world.time < end {
            self.run(SECOND)?;
        }
        if must_serve {
            totals.cover("a removed node returns while a member is down");
            self.run(3 * SECOND)?;
            self.probe().map_err(|what| format!("since node-{at} has returned, {what}"))?;
        }
        self.run(SECOND)
    }

    /// Probes the cluster, and enlarges the disks by what that has stored. The next probe then has as much room.
    fn takes_writes(&mut self) -> bool {
        let before: Vec<u64> = self.world.nodes.iter().map(|it| it.disk.usage().data).collect();
        let result = self.probe();
        for (node, before) in self.world.nodes.iter_mut().zip(before) {
            let stored = node.disk.usage().data.saturating_sub(before);
            node.disk.capacity = node.disk.capacity.map(|bytes| bytes + stored);
        }
        result.is_ok()
    }

    pub(super) fn return_host(&mut self, at: usize) {
        self.hosts.away.remove(&at);
        if !self.is_member(at) && self.rng.random_ratio(1, 3) {
            self.replace_disk(at);
        } else {
            self.world.start(at);
        }
    }

    fn roll_back(&mut self, members: &[usize]) -> Result<(), String> {
        let most = &members[..(members.len() / 2 + 1).min(members.len() - 1)];
        most.iter().for_each(|&at| self.world.snapshot(at));
        _ = self.probe();
        self.run(3 * SECOND)?;
        for &at in most {
            self.world.restore(at);
            self.hosts.lost.insert(at);
        }
        // Together, they could confirm each other before they meet a member that knows better.
        for &at in most {
            self.world.start(at);
            self.run(SECOND)?;
        }
        Ok(())
    }

    /// Gives a command to a ready member. Returns whether there is one.
    pub(super) fn admin_command(
        &mut self,
        command: impl FnOnce(PlacementTag) -> AdminCommand,
    ) -> bool {
        let Some(taker) = self.any_ready_member() else { return false };
        self.world.give(taker, None, command(self.world.observer.placement().tag));
        true
    }

    pub(super) fn change_policy(
        &mut self,
        after_ms: Option<u64>,
        hold_ms: Option<u64>,
    ) -> Result<(), String> {
        let taker = self.any_ready_member().ok_or("no member is ready")?;
        let now = self.world.nodes[taker].clock.now(self.world.time);
        let control = self.world.nodes[taker].control_mut().ok_or("no member is ready")?;
        let requested = control.request_policy(now, PolicyChange { after_ms, hold_ms });
        requested.map(drop).map_err(|refused| refused.to_string())
    }

    pub(super) fn turn_on_healing(&mut self) -> Result<(), String> {
        self.change_policy(Some(HEAL_AFTER / 1000), None)
    }
}
