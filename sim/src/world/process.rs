//! A node of the world: a disk, clocks, and, while it runs, a process with the real cores.
//!
//! What the drivers do in production is done here: effects are carried out in their order,
//! inputs are handed in one at a time, the next timer is armed, messages are put into envelopes.
//! It decides nothing.

use std::collections::VecDeque;

use bytes::Bytes;
use coterie_base::{Boot, NodeId, Stamp, TraceContext};
use coterie_protocol::control::ControlInput;
use coterie_protocol::model::Outline;
use coterie_protocol::ring::Progresses;
use coterie_protocol::step::{Change, CommitId, Page, ReadFailed, Space, Token};
use coterie_protocol::wire::{Body, Header, Packet};
use coterie_protocol::worker::{
    Sender, Worker, WorkerEffect, WorkerEvent, WorkerInput, WorkerOptions,
};
use rand::RngExt;

use super::state::World;
use crate::model::brain::Brain;
use crate::model::clock::Time;
use crate::model::disk::{Applied, CommitProgress, Source};
use crate::model::event::{Asked, Event};
use crate::model::node::{Process, Reports, Todo};
use crate::model::tally::FaultKind;
use crate::model::trace::Lane;
use crate::model::{describe, program};

/// A core that asks for a timer that is due at once is stepped again this much later.
const TIMER_STEP: Time = 1;
/// One late read in this many hangs.
const HANGS_EVERY: Time = 128;
/// A read that hangs takes this many times longer: up to 1.3 s, which is 26 s for the nodes of most runs.
const HANG_FACTOR: Time = 64;

impl World {
    /// Starts a process on a node.
    pub(crate) fn start(&mut self, at: usize) {
        if self.nodes[at].process.is_some() || self.ring.is_removed(at) || self.is_held(at) {
            return;
        }
        let (boot, seed): (u64, u64) = (self.rng.random(), self.rng.random());
        let mono = self.rng.random_range(0..3_600_000_000);
        self.counts.starts += 1;
        self.take_up_disk(at);
        let (clock, number) = {
            let node = &mut self.nodes[at];
            node.starts += 1;
            node.generation += 1;
            node.paused = false;
            node.held.clear();
            node.clock.start(self.time, mono);
            node.disk.recover();
            (node.disk.clock(), node.starts)
        };
        self.trace.event(self.time, at, b'+', &boot.to_le_bytes());
        self.trace.set_lane(at, Lane::Runs);
        let workers = (0..self.config.workers).map(|index| {
            let seed = seed.wrapping_add(index as u64);
            Worker::new(self.worker_config(at, index, Boot(boot), seed))
                .with_interpreter(program::INTERPRETER)
                .with_sloppy(self.config.sloppy)
                .with_min_zones(self.min_zones.get(at).copied())
        });
        let workers = workers.collect();
        let process = Process {
            number,
            boot: Boot(boot),
            workers,
            brain: Brain::oracle(self.nodes.len()),
            view: None,
            recovered: clock,
            armed: None,
            todo: VecDeque::new(),
            progress: Progresses::new(self.config.workers),
            reports: Reports::default(),
            slow: Vec::new(),
        };
        self.nodes[at].process = Some(process);
        let found = self.nodes[at].disk.number().0;
        self.trace.say(self.time, Some(at), || {
            format!("starts (boot {boot:016x}), {found} commits on disk")
        });
        self.report_disk(at);
        self.brain_started(at, seed);
    }

    /// Tells the workers of a node whether its disk is full.
    pub(crate) fn report_disk(&mut self, at: usize) {
        let disk = &mut self.nodes[at].disk;
        let (is_full, is_low) = disk.pressure();
        let (_, was_low) = std::mem::replace(&mut disk.reported, (is_full, is_low));
        self.feed_all(at, &WorkerInput::DiskFull(is_full));
        if is_low || was_low {
            self.feed_all(at, &WorkerInput::DiskLow(is_low));
        }
    }

    fn worker_config(&self, at: usize, index: usize, boot: Boot, seed: u64) -> WorkerOptions {
        let disk = &self.nodes[at].disk;
        WorkerOptions {
            index,
            workers: self.config.workers,
            tuning: self.config.tuning.clone(),
            recent_keys_bytes_max: self.config.tuning.recent_bytes_max,
            boot,
            clock: disk.clock(),
            is_restart: disk.number().0 > 0,
            seed,
            defects: self.config.defect.into(),
        }
    }

    /// SIGKILL: what was written survives, what was queued does not.
    pub(crate) fn kill(&mut self, at: usize) {
        self.end_process(at, "is killed", false, Some(FaultKind::Kill));
    }

    /// The power fails: only what was synced survives, and perhaps some of the rest.
    pub(crate) fn lose_power(&mut self, at: usize) {
        self.end_process(at, "loses power", true, Some(FaultKind::PowerLoss));
    }

    /// A process ends that nobody killed.
    pub(crate) fn remove_process(&mut self, at: usize) {
        self.end_process(at, "ends", false, None);
    }

    fn end_process(&mut self, at: usize, how: &str, power: bool, kind: Option<FaultKind>) {
        let Some(process) = self.nodes[at].process.take() else { return };
        self.healing.stopped.insert(at, self.time);
        self.past_offers.extend(process.workers.iter().map(Worker::offers));
        if let Some(kind) = kind {
            self.count(kind);
            if process.view.as_ref().is_some_and(|view| view.is_changing()) {
                self.count(FaultKind::Midway);
            }
        }
        self.trace.event(self.time, at, b'-', &[power.into()]);
        let held = self.take_held(at);
        let node = &mut self.nodes[at];
        node.paused = false;
        node.disk_life += 1;
        let unreported = node.disk.backlog();
        let found = if power { node.disk.lose_power(&mut self.rng) } else { node.disk.kill() };
        let kept = found.len();
        if power && kept < unreported {
            self.count(FaultKind::LostTail);
        }
        self.trace.say(self.time, Some(at), || {
            format!("{how}: {kept} of {unreported} unreported commits survive")
        });
        self.trace.set_lane(at, Lane::Down);
        _ = self.disk_changed(at);
        self.break_clients(at, process.number);
        self.break_register_calls(at, &held);
        if !power {
            self.peer_broke(at, process.number);
        }
    }

    /// How many offers were matched, refused and abandoned.
    pub(crate) fn offers(&self) -> [u64; 3] {
        let workers =
            self.nodes.iter().filter_map(|it| it.process.as_ref()).flat_map(|it| &it.workers);
        let all = workers.map(Worker::offers).chain(self.past_offers.iter().copied());
        all.fold([0; 3], |sum, more| std::array::from_fn(|at| sum[at] + more[at]))
    }

    /// SIGSTOP: nothing is handled; what arrives waits.
    pub(crate) fn pause(&mut self, at: usize) {
        if self.nodes[at].process.is_some() && !self.nodes[at].paused {
            (self.nodes[at].paused, self.nodes[at].paused_at) = (true, self.time);
            self.trace.set_lane(at, Lane::Stopped);
            self.trace.say(self.time, Some(at), || "is paused".into());
        }
    }

    /// SIGCONT.
    pub(crate) fn resume(&mut self, at: usize) {
        if !self.nodes[at].paused {
            return;
        }
        self.nodes[at].paused = false;
        self.nodes[at].clock.thaw(self.time);
        self.trace.set_lane(at, Lane::Runs);
        let held = self.take_held(at);
        let count = held.len();
        if count > 0 {
            self.count(FaultKind::Pause);
        }
        self.trace.say(self.time, Some(at), || format!("resumes; {count} inputs were queued"));
        for event in held {
            self.schedule(0, event);
        }
        if let Some(process) = &mut self.nodes[at].process {
            process.armed = None;
        }
        self.settle(at);
    }

    /// Hands an input to a worker; it is handled by [`World::settle`].
    pub(crate) fn feed(&mut self, at: usize, worker: usize, input: WorkerInput) {
        if let Some(process) = &mut self.nodes[at].process {
            process.todo.push_back(Todo::Worker(worker, input));
        }
    }

    /// Hands an input to the control core of a node; it is handled by [`World::settle`].
    pub(crate) fn control(&mut self, at: usize, input: ControlInput) {
        if let Some(process) = &mut self.nodes[at].process {
            process.todo.push_back(Todo::Control(input));
        }
    }

    /// Hands an input to all workers of a node.
    pub(crate) fn feed_all(&mut self, at: usize, input: &WorkerInput) {
        for worker in 0..self.config.workers {
            self.feed(at, worker, input.clone());
        }
    }

    /// Steps the cores of a node until no input is left, then arms the next timer.
    pub(crate) fn settle(&mut self, at: usize) {
        let (mut effects, mut news) = std::mem::take(&mut self.scratch);
        loop {
            let node = &mut self.nodes[at];
            let now = node.clock.now(self.time);
            let Some(process) = &mut node.process else { return };
            if let Some(kind) = node.clock.take_turned() {
                node.disk.took_effect.count(kind);
            }
            match process.todo.pop_front() {
                None => break,
                Some(Todo::Worker(index, input)) => {
                    process.workers[index].handle(now, input, &mut effects);
                    for effect in effects.drain(..) {
                        self.carry(at, index, effect);
                    }
                }
                Some(Todo::Control(input)) => {
                    let Some(mind) = process.brain.mind_mut() else { continue };
                    mind.control.step(now, input, &mut news);
                    for effect in news.drain(..) {
                        self.carry_control(at, effect);
                    }
                }
                Some(Todo::Reachable(peer, up)) => self.found_reachable(at, peer, up),
            }
        }
        self.scratch = (effects, news);
        self.arm(at);
    }

    pub(crate) fn arm(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(process) = &mut node.process else { return };
        let timers = process.workers.iter().filter_map(Worker::next_timer);
        let timers = timers.chain(process.brain.next_timer());
        let Some(next) = timers.min() else { return };
        let due = node.clock.time_of(next).max(self.time + TIMER_STEP);
        if process.armed.is_none_or(|armed| due < armed || armed <= self.time) {
            process.armed = Some(due);
            let boot = process.number;
            self.schedule(due - self.time, Event::Wake { node: at, boot });
        }
    }

    pub(crate) fn wake(&mut self, at: usize, boot: u64) {
        let Some(process) = &mut self.nodes[at].process else { return };
        if process.number != boot || process.armed.is_some_and(|armed| armed > self.time) {
            return;
        }
        process.armed = None;
        let now = self.nodes[at].clock.now(self.time);
        for worker in 0..self.config.workers {
            let Some(process) = &self.nodes[at].process else { return };
            if process.workers[worker].next_timer().is_some_and(|due| due <= now.mono) {
                self.feed(at, worker, WorkerInput::Tick);
            }
        }
        let Some(process) = &self.nodes[at].process else { return };
        if process.brain.next_timer().is_some_and(|due| due <= now.mono) {
            self.report_rebuilds(at);
            self.drive_lifecycle(at);
            self.control(at, ControlInput::Tick);
        }
        let disk = &self.nodes[at].disk;
        if disk.capacity.is_some() && disk.pressure() != disk.reported {
            self.report_disk(at);
        }
        self.trace.event(self.time, at, b't', &[]);
        self.settle(at);
        if self.lifecycle.as_ref().is_some_and(|it| it.heal_after_ms > 0) {
            self.check_guards(at);
        }
    }

    /// Carries out one effect of a worker.
    fn carry(&mut self, at: usize, worker: usize, effect: WorkerEffect) {
        self.trace.effect(self.time, at, &effect);
        match effect {
            WorkerEffect::LateReply(ticket, outcome) => self.on_late_reply(at, ticket, outcome),
            WorkerEffect::RegisterReply(ticket, result) => self.register_reply(at, ticket, result),
            WorkerEffect::Reserved(ticket, answers) => self.reserved(worker, ticket, answers),
            WorkerEffect::Publish(publication) => self.publish(at, worker, publication),
            WorkerEffect::Run(id, job) => self.begin_job(at, id, job),
            WorkerEffect::Oversized(..) => unreachable!("ordinary keys have no allowance here"),
            WorkerEffect::Read { token, space, key } => {
                self.begin_read(at, worker, token, space, key);
            }
            WorkerEffect::Scan { token, space, prefix, after, bytes_max } => {
                let mut page =
                    self.nodes[at].disk.serve_page(space.stored(), &prefix, &after, bytes_max);
                for (key, stored) in &mut page.entries {
                    *stored = self.shown(space, key, stored.clone());
                }
                self.answer_scan(at, worker, token, page);
            }
            WorkerEffect::ScanRange(token, space, scan) => {
                let page = self.nodes[at].disk.serve_range(space, &scan);
                self.answer_scan(at, worker, token, page);
            }
            WorkerEffect::Seek { token, mut prefixes } => {
                let disk = &self.nodes[at].disk;
                prefixes.retain(|it| !disk.scan(Space::Records, it, b"", 0).entries.is_empty());
                self.answer_scan(at, worker, token, Page::of_prefixes(prefixes));
            }
            WorkerEffect::Commit { id, changes, clock } => {
                let recovered = self.nodes[at].process.as_ref().map_or(clock, |p| p.recovered);
                if self.nodes[at].process.as_ref().is_some_and(|it| !it.workers[worker].serves()) {
                    self.observer.rollbacks.note_startup(&changes);
                }
                self.observer.formed(self.time, at, &changes, clock, recovered);
                self.trace.say(self.time, Some(at), || describe::commit(id, &changes));
                self.commit(at, Source::Worker(worker, id), changes, clock);
            }
            WorkerEffect::Send { to, trace, partition, message } => {
                self.send_data(at, to, trace, Body::Data(partition, message));
            }
            WorkerEffect::Reply(ticket, outcome) => self.reply(at, ticket, outcome),
            WorkerEffect::ScanReply(ticket, page) => self.page_leaves(at, ticket, page),
            WorkerEffect::ProbeReply(ticket, empty) => self.probe_leaves(at, ticket, &empty),
            WorkerEffect::ListReply(ticket, listing) => self.listing_leaves(at, ticket, &listing),
            WorkerEffect::Reachable(peer, up) => {
                if let Some(process) = &mut self.nodes[at].process {
                    process.todo.push_back(Todo::Reachable(peer, up));
                }
            }
            WorkerEffect::Progress(progress) => {
                if let Some(process) = &mut self.nodes[at].process
                    && let Some(progress) = process.progress.told(worker, progress)
                {
                    self.ring_progress(at, progress);
                    self.control(at, ControlInput::Progress(progress));
                }
            }
            WorkerEffect::Activity(activity) => self.feed(at, 0, WorkerInput::Activity(activity)),
            WorkerEffect::SlowNodes(nodes) => self.find_slow(at, nodes),
            WorkerEffect::RegistersInUse => self.feed_all(at, &WorkerInput::RegistersInUse),
            WorkerEffect::Event(event) => self.note_event(at, &event),
        }
    }

    fn note_event(&mut self, at: usize, event: &WorkerEvent) {
        match *event {
            WorkerEvent::RoundOver(..) => self.counts.rounds += 1,
            WorkerEvent::ReadWithoutQuorum(ticket) => self.unchecked(ticket),
            WorkerEvent::OfferRetried(request) => self.observer.forwarded_again(request),
            WorkerEvent::ForwardedAgain(request) => {
                self.observer.forwarded_again(request);
                self.observer.forwarded_twice.insert(request);
            }
            _ => {}
        }
        self.trace.say(self.time, Some(at), || describe::event(event, &self.nodes));
    }

    fn find_slow(&mut self, at: usize, nodes: Vec<NodeId>) {
        let numbers: Vec<&usize> = nodes.iter().filter_map(|id| self.ids.get(id)).collect();
        self.trace.say(self.time, Some(at), || format!("slow nodes: {numbers:?}"));
        self.feed_all(at, &WorkerInput::SlowNodes(nodes.clone()));
        if let Some(process) = &mut self.nodes[at].process {
            process.slow = nodes;
        }
    }

    /// Delivers a page of the disk after some time, or fails the read.
    fn answer_scan(&mut self, at: usize, worker: usize, token: Token, page: Page) {
        let page = if self.read_fails(at) { Err(ReadFailed) } else { Ok(page) };
        let asked = self.asked(at, worker, token);
        let after = self.read_time(at);
        self.answer_read(at, after, Event::Scanned { at: asked, page });
    }

    /// Queues a commit.
    pub(crate) fn commit(&mut self, at: usize, source: Source, changes: Vec<Change>, clock: Stamp) {
        if self.nodes[at].disk.push(source, changes, clock) {
            let life = self.nodes[at].disk_life;
            self.schedule(0, Event::Disk { node: at, life });
        }
    }

    fn send_data(&mut self, at: usize, to: NodeId, trace: Option<TraceContext>, body: Body) {
        let node = &self.nodes[at];
        let Some(process) = &node.process else { return };
        let Some(view) = &process.view else { return };
        if process.brain.mind().is_some_and(|mind| !mind.streams.contains_key(&to)) {
            return self.trace.say(self.time, Some(at), || "✗ (no stream)".into());
        }
        let header = Header {
            from: node.id,
            placement: view.newest().tag(),
            synced: node.disk.announced(),
            confirmed: process.brain.conditions().confirmed,
            trace,
        };
        self.send(at, to, &Packet { header, body });
    }

    /// A message arrives: it is decoded, and goes to the worker of its partition.
    pub(crate) fn receive(&mut self, to: usize, sender: (usize, u64), bytes: Bytes) {
        let from = sender.0;
        self.counts.deliveries += 1;
        self.trace.event(self.time, to, b'm', &bytes);
        if self.nodes[to].process.is_none() {
            return;
        }
        let Ok(Packet { header, body }) = Packet::decode(bytes) else {
            return self.observer.undecodable(self.time, from);
        };
        self.trace.say(self.time, Some(to), || format!("← node-{from} {}", describe::body(&body)));
        if self.is_twin(sender.0) && !self.is_accepted(to, header.from, sender) {
            // It may think that it has a stream, until it reads that it was turned away.
            return;
        }
        let Header { from, placement, confirmed, trace, synced } = header;
        let Body::Data(partition, message) = body else { return };
        let input =
            WorkerInput::Message(Sender { from, placement, confirmed, trace }, partition, message);
        if self.is_accepted(to, from, sender) {
            self.hear_synced(to, from, synced);
        }
        self.feed(to, partition.worker(self.config.workers), input);
        self.settle(to);
    }

    /// The committer of a node goes one step on.
    pub(crate) fn disk_step(&mut self, at: usize, life: u64) {
        if self.nodes[at].disk_life != life {
            return;
        }
        match self.nodes[at].disk.step(&mut self.rng) {
            CommitProgress::Idle => {}
            CommitProgress::Wait(after) => self.schedule(after, Event::Disk { node: at, life }),
            CommitProgress::Failed => {
                let how = "stops: an fsync has failed; it";
                self.end_process(at, how, true, Some(FaultKind::FailedFsync));
            }
            CommitProgress::Synced(group) => {
                self.trace.event(self.time, at, b's', &(group.len() as u64).to_le_bytes());
                self.counts.commits += group.len() as u64;
                if self.nodes[at].disk.is_awake() {
                    self.schedule(0, Event::Disk { node: at, life });
                }
                let applied = self.disk_changed(at);
                self.report_soon(at, &group, applied);
            }
        }
    }

    /// Tells each source, in order: refusals singly, successes by the last of a run.
    pub(crate) fn report(&mut self, at: usize, commits: &[(Source, bool)]) {
        let mut through: Vec<Option<CommitId>> = vec![None; self.config.workers];
        for &(source, refused) in commits {
            let (worker, id) = match source {
                Source::Worker(worker, id) => (worker, id),
                Source::Control(number) => {
                    self.control(at, ControlInput::Persisted(number));
                    continue;
                }
                Source::Note => continue,
            };
            if !refused {
                through[worker] = Some(id);
                continue;
            }
            if let Some(id) = through[worker].take() {
                self.feed(at, worker, WorkerInput::Committed(id));
            }
            self.trace.say(self.time, Some(at), || format!("commit {} is rejected", id.0));
            self.feed(at, worker, WorkerInput::Refused(id));
        }
        for (worker, id) in through.into_iter().enumerate() {
            if let Some(id) = id {
                self.trace
                    .say(self.time, Some(at), || format!("commits up to {} are synced", id.0));
                self.feed(at, worker, WorkerInput::Committed(id));
            }
        }
    }

    /// The observer looks at what has become durable.
    fn disk_changed(&mut self, at: usize) -> Vec<Applied> {
        let applied = self.nodes[at].disk.take_applied();
        if self.is_twin(at) {
            return vec![];
        }
        for change in &applied {
            let members = &self.nodes[..self.config.nodes];
            self.observer.durable(self.time, members, &self.names, at, change);
            self.check_healing(change);
        }
        self.counts.collected = self.observer.collected.count();
        applied
    }

    fn asked(&self, node: usize, worker: usize, token: Token) -> Asked {
        let boot = self.nodes[node].process.as_ref().map_or(0, |process| process.number);
        Asked { node, boot, worker, token }
    }

    fn read_fails(&mut self, at: usize) -> bool {
        let rate = self.nodes[at].disk.weather.fail_read;
        let fails = rate > 0 && self.rng.random_range(0..10_000) < rate;
        if fails {
            self.count(FaultKind::FailedRead);
        }
        fails
    }

    /// By how much a disk, or the way from it, keeps somebody waiting this time; none: not at all.
    pub(crate) fn lateness(&mut self, at: usize) -> Option<Time> {
        let weather = &self.nodes[at].disk.weather;
        let is_late = weather.read_late > 0 && self.rng.random_range(0..1000) < weather.read_late;
        is_late.then(|| self.rng.random_range(0..=weather.read_late_max))
    }

    fn read_time(&mut self, at: usize) -> Time {
        let late = self.lateness(at);
        if late.is_some() {
            self.count(FaultKind::SlowRead);
        }
        late.map_or(0, |late| if late % HANGS_EVERY == 0 { late * HANG_FACTOR } else { late })
    }

    /// A read sees what is stored now, or what is stored when it is answered: both are allowed.
    fn begin_read(&mut self, at: usize, worker: usize, token: Token, space: Space, key: Bytes) {
        let after = self.read_time(at);
        let answer = if self.read_fails(at) {
            Some(Err(ReadFailed))
        } else if after == 0 || self.rng.random_ratio(1, 2) {
            Some(Ok(self.nodes[at].disk.serve(space.stored(), &key)))
        } else {
            None
        };
        let asked = self.asked(at, worker, token);
        self.answer_read(at, after, Event::ReadDone { at: asked, space, key, answer });
    }

    fn answer_read(&mut self, at: usize, after: Time, answer: Event) {
        match &mut self.nodes[at].hung_reads {
            Some(held) => held.push(answer),
            None => self.schedule(after, answer),
        }
    }

    pub(crate) fn read_done(
        &mut self,
        at: Asked,
        space: Space,
        key: &Bytes,
        answer: Option<Result<Option<Bytes>, ReadFailed>>,
    ) {
        let node = &mut self.nodes[at.node];
        if node.process.as_ref().is_none_or(|process| process.number != at.boot) {
            return;
        }
        let answer = answer.unwrap_or_else(|| Ok(node.disk.serve(space.stored(), key)));
        if let (Space::Records, Ok(Some(stored)), Some(process)) =
            (space.stored(), &answer, &mut node.process)
        {
            process.reports.shown(key, stored);
        }
        let answer = answer.map(|found| found.map(|stored| self.shown(space, key, stored)));
        self.feed(at.node, at.worker, WorkerInput::ReadDone(at.token, answer));
        self.settle(at.node);
        if space.stored() == Space::Records {
            self.check_copy(at.node, key);
        }
    }

    /// What a read returns of a stored value. Where there are outlines, half of the records count as large.
    fn shown(&self, space: Space, key: &[u8], stored: Bytes) -> Bytes {
        let is_large = self.has_outlines && stored.first().is_some_and(|it| it % 2 == 0);
        let outline = (space == Space::Outlines && is_large).then(|| Outline::encode(key, &stored));
        outline.flatten().unwrap_or(stored)
    }

    pub(crate) fn scanned(&mut self, at: Asked, page: Result<Page, ReadFailed>) {
        let node = &self.nodes[at.node];
        if node.process.as_ref().is_some_and(|process| process.number == at.boot) {
            let has_trees = |world: &Self| {
                let process = world.nodes[at.node].process.as_ref();
                process.is_some_and(|it| it.workers[at.worker].has_loaded_trees())
            };
            let had_trees = has_trees(self);
            self.feed(at.node, at.worker, WorkerInput::Scanned(at.token, page));
            self.settle(at.node);
            if !had_trees && has_trees(self) {
                self.check_all_trees(at.node);
            }
        }
    }
}
