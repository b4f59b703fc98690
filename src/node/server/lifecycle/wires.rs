//! What joins the drivers to the cores: who hears of what, and on whose thread.
//!
//! ```text
//!   streams ──messages──▶ workers, on the stream's task          ──control──▶ gossip thread
//!   committer ──reports──▶ queue ──one wake-up a batch──▶ workers
//!             └─the control core's──▶ gossip thread
//!   gossip thread ──news──▶ queue ──▶ workers                    (never waits for a worker)
//! ```

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use coterie_base::sync::lock;
use coterie_base::{CommitNumber, Mono, NodeId, SmallMap, Stamp};
use coterie_protocol::broadcast;
use coterie_protocol::control::{AdminCommandId, Agreed, ConnId, Control, ControlInput, Refusal};
use coterie_protocol::ring::View;
use coterie_protocol::step::{Change, CommitId, Conditions, Reach};
use coterie_protocol::wire::{Body, Header, Packet};
use coterie_protocol::worker::WorkerInput;
use coterie_store::{Committer, Completion, NOTES, Submission};
use tokio::sync::{Notify, mpsc};

use super::ending::Ending;
use crate::gossip::{Mail, Mailbox, Outlet, SystemClock};
use crate::peers::bus::Bus;
use crate::peers::{Inbox, Peers};
use crate::server::health::collector::Collector;
use crate::server::host::{Commits, Host};
use crate::server::requests::admin_commands::PendingCommands;
use crate::server::telemetry::membership_log::{MembershipLog, Timeline};

/// The control core's name among the committer's sources, beside [`NOTES`]; workers are numbered
/// from 0.
const CONTROL: u32 = u32::MAX;
/// What peers have synced is told to the control core this often at most.
const SYNCED_EVERY: Duration = Duration::from_millis(200);

impl Commits for Committer {
    fn queue(&self, worker: usize, id: u64, changes: Vec<Change>, clock: Stamp) {
        // There are at most 64 workers.
        let source = u32::try_from(worker).unwrap_or(NOTES - 1);
        Committer::queue(self, Submission { source, id, changes, clock });
    }

    fn begin(&self) {
        self.wake();
    }

    fn announced(&self) -> CommitNumber {
        Committer::announced(self)
    }
}

/// Reports of the committer on their way to the workers.
pub(crate) struct Completions {
    queue: Mutex<Vec<Completion>>,
    ready: Notify,
    mailbox: Mailbox,
    ending: Ending,
    clock: SystemClock,
    /// When a submission was last refused, in microseconds; zero if none was.
    refused: AtomicU64,
}

impl Completions {
    pub(crate) fn new(mailbox: &Mailbox, ending: &Ending, clock: SystemClock) -> Arc<Self> {
        let (mailbox, ending) = (mailbox.clone(), ending.clone());
        let (queue, ready, refused) = (Mutex::default(), Notify::new(), AtomicU64::new(0));
        Arc::new(Self { queue, ready, mailbox, ending, clock, refused })
    }

    /// Takes in a batch of reports, on the committer's thread.
    pub(crate) fn push(&self, reports: &[Completion]) {
        let mut queue = lock(&self.queue);
        for report in reports {
            match report {
                Completion::Done { source: CONTROL, through } => {
                    self.mailbox.send(Mail::Stored(*through));
                }
                Completion::Refused { source: CONTROL, id } => {
                    self.mailbox.send(Mail::Refused(*id));
                }
                Completion::Done { source: NOTES, .. }
                | Completion::Refused { source: NOTES, .. } => {}
                Completion::Failed(reason) => {
                    self.ending.fail(format!("the store failed: {reason}"));
                }
                Completion::Done { .. } => queue.push(report.clone()),
                Completion::Refused { .. } => {
                    self.refused.store(self.clock.mono().0, Ordering::Relaxed);
                    queue.push(report.clone());
                }
            }
        }
        drop(queue);
        self.ready.notify_one();
    }

    /// Hands the reports to the workers, for ever.
    pub(crate) async fn deliver(self: Arc<Self>, host: Host) {
        let mut reports = Vec::new();
        let mut of_workers: SmallMap<usize, Vec<WorkerInput>> = SmallMap::new();
        loop {
            self.ready.notified().await;
            std::mem::swap(&mut *lock(&self.queue), &mut reports);
            for report in reports.drain(..) {
                let (source, input) = match report {
                    Completion::Done { source, through } => {
                        (source, WorkerInput::Committed(CommitId(through)))
                    }
                    Completion::Refused { source, id } => {
                        (source, WorkerInput::Refused(CommitId(id)))
                    }
                    Completion::Failed(_) => continue,
                };
                of_workers.entry(source as usize).or_default().push(input);
            }
            for (worker, inputs) in &mut of_workers {
                if !inputs.is_empty() {
                    host.feed(*worker, inputs.drain(..));
                }
            }
        }
    }

    /// When a submission of a worker was last refused.
    pub(crate) fn refused(&self) -> Option<Mono> {
        Some(self.refused.load(Ordering::Relaxed)).filter(|at| *at > 0).map(Mono)
    }
}

/// News of the control core for the workers.
pub(crate) enum News {
    View(Arc<View>),
    Connected(NodeId),
    Reachability(NodeId, Reach),
    Conditions(Conditions),
}

/// Hands news to the workers, for ever.
pub(crate) async fn tell_news(
    host: Host,
    mut news: mpsc::UnboundedReceiver<News>,
    timeline: Timeline,
) {
    let mut membership = MembershipLog::new(timeline);
    while let Some(news) = news.recv().await {
        match news {
            News::View(view) => {
                membership.view(&view);
                host.set_view(&view);
            }
            News::Connected(peer) => host.connected(peer),
            News::Reachability(peer, reach) => {
                if host.has_failed() {
                    membership.stop();
                }
                membership.reachability(peer, reach);
                host.set_reachability(peer, reach);
            }
            News::Conditions(conditions) => {
                if conditions.draining {
                    membership.stop();
                }
                host.set_conditions(conditions);
            }
        }
    }
}

/// The commit numbers that peers have announced as synced, on their way to the control core. It remembers them, so
/// that it can tell if a peer restarts from an old copy of its disk.
#[derive(Default)]
pub(crate) struct SyncedBoard {
    /// The highest number of each peer, and whether the core has yet to be told.
    numbers: Mutex<SmallMap<NodeId, (CommitNumber, bool)>>,
    changed: Notify,
}

impl SyncedBoard {
    fn note(&self, peer: NodeId, batch: &[Packet]) {
        let Some(synced) = batch.iter().map(|packet| packet.header.synced).max() else { return };
        let mut numbers = lock(&self.numbers);
        let known = numbers.entry(peer).or_default();
        if synced > known.0 {
            *known = (synced, true);
            drop(numbers);
            self.changed.notify_one();
        }
    }

    /// Tells the control core, for ever: often enough, and not with every message.
    pub(crate) async fn tell(self: Arc<Self>, mailbox: Mailbox) {
        loop {
            self.changed.notified().await;
            self.flush(&mailbox);
            tokio::time::sleep(SYNCED_EVERY).await;
        }
    }

    fn flush(&self, mailbox: &Mailbox) {
        for (peer, (number, fresh)) in lock(&self.numbers).iter_mut() {
            if std::mem::take(fresh) {
                mailbox.input(ControlInput::Synced(*peer, *number));
            }
        }
    }
}

/// Joins streams, workers, committer and control core.
pub(crate) struct Switchboard {
    pub(crate) me: NodeId,
    pub(crate) host: Host,
    pub(crate) core: Arc<Mutex<Control>>,
    pub(crate) peers: Peers,
    pub(crate) bus: Bus,
    pub(crate) committer: Arc<Committer>,
    pub(crate) mailbox: Mailbox,
    pub(crate) admin_commands: PendingCommands,
    pub(crate) collector: Collector,
    /// The ID of the next *note*, which is a commit of the control core that nobody waits for.
    pub(crate) notes: AtomicU64,
    pub(crate) news: mpsc::UnboundedSender<News>,
    pub(crate) synced: Arc<SyncedBoard>,
    pub(crate) clock: SystemClock,
    pub(crate) ending: Ending,
}

impl Inbox for Switchboard {
    fn packets(&self, from: NodeId, batch: &mut Vec<Packet>) {
        self.synced.note(from, batch);
        self.host.packets(batch);
        for packet in batch.drain(..) {
            let Body::Control(bytes) = packet.body else { continue };
            // Redis broadcasts and calls for reports also travel as control messages, but are not for the control
            // core.
            if bytes.first() == Some(&broadcast::frame::TAG) {
                self.bus.input(broadcast::Input::Frame(from, bytes));
            } else if !self.collector.calls.receive(self, from, &bytes) {
                self.mailbox.input(ControlInput::Message(from, bytes));
            }
        }
    }

    fn link_busy(&self, peer: NodeId, micros: u64) {
        self.host.link_busy(peer, micros);
    }

    fn control(&self, input: ControlInput) {
        // The core must know a process's last commit before it checks the next one for a rollback.
        if matches!(input, ControlInput::Broken(_) | ControlInput::Hello(..)) {
            self.synced.flush(&self.mailbox);
        }
        self.mailbox.input(input);
    }

    fn hello(&self) -> Bytes {
        lock(&self.core).hello(self.clock.now())
    }

    fn name(&self, peer: NodeId) -> String {
        self.host.name(peer)
    }
}

impl Outlet for Switchboard {
    fn send(&self, to: NodeId, message: Bytes) {
        let placement = self.host.view().map_or_default(|view| view.newest().tag());
        let synced = self.committer.announced();
        // Only workers set `confirmed`, which says that this node's disk is known not to be rolled back.
        let header = Header { from: self.me, placement, synced, confirmed: false, trace: None };
        let packet = Packet { header, body: Body::Control(message) };
        if let Some(wake) = self.peers.send(to, &packet) {
            wake.wake();
        }
    }

    fn connect(&self, addresses: &BTreeSet<SocketAddr>) {
        self.peers.connect(addresses);
    }

    fn accept(&self, conn: ConnId, peer: NodeId) {
        let _ = self.news.send(News::Connected(peer));
        self.peers.accept(conn, peer);
        self.collector.calls.connected(self, peer);
        self.bus.input(broadcast::Input::Connected(peer));
    }

    fn reject(&self, conn: ConnId, reason: String) {
        self.peers.reject(conn, reason);
    }

    fn persist(&self, id: u64, changes: Vec<Change>) {
        // The control core gives out no stamps: the batch's clock is that of the workers.
        let clock = Stamp::default();
        self.committer.submit(Submission { source: CONTROL, id, changes, clock });
    }

    fn note(&self, changes: Vec<Change>) {
        let (id, clock) = (self.notes.fetch_add(1, Ordering::Relaxed), Stamp::default());
        self.committer.submit(Submission { source: NOTES, id, changes, clock });
    }

    fn view(&self, view: Arc<View>) {
        self.collector.note_ring(view.is_changing());
        let members = view.members().into_iter().filter_map(|name| view.ids.get(name).copied());
        self.bus.input(broadcast::Input::Members(members.collect()));
        let _ = self.news.send(News::View(view));
    }

    fn reachability(&self, peer: NodeId, reach: Reach) {
        self.bus.input(broadcast::Input::Link(peer, reach != Reach::Away));
        let _ = self.news.send(News::Reachability(peer, reach));
    }

    fn conditions(&self, conditions: Conditions) {
        let _ = self.news.send(News::Conditions(conditions));
    }

    fn stop(&self, reason: String) {
        self.ending.fail(reason);
    }

    fn come_back(&self, reason: String) {
        self.ending.come_back(reason);
    }

    fn decommissioned(&self, reason: String) {
        self.ending.leave(&reason);
    }

    fn answer(&self, id: AdminCommandId, answer: Result<Agreed, Refusal>) {
        self.admin_commands.answer(id, answer);
    }
}
