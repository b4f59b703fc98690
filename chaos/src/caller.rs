//! One client of the cluster: asks one node after the other, always with the same request id, and
//! writes down what happened.
//!
//! The store's own client would do that, too, but does not tell which node has answered. This one
//! therefore keeps a client for each node and moves on by itself.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_client::{Client, Error, ErrorKind, Options, ReadOptions, Reading, WriteOptions};

use crate::bulk_value;
use crate::credentials::Credentials;
use crate::history::{Action, Answer, Event, Failure, Invoke, Recorder};
use crate::scenario::WorkloadKind;
use crate::stock::{Acknowledged, AttemptError, Change, Shown, Stock, is_denial};

/// A request ends after this, with all its attempts.
const REQUEST_WITHIN: Duration = Duration::from_secs(5);
/// An attempt ends after this, and another node is asked.
const ATTEMPT_WITHIN: Duration = Duration::from_millis(1500);
/// A node that does not answer a status request within this time counts as silent.
const PROBE_WITHIN: Duration = Duration::from_secs(2);
/// More attempts than this tell no more.
const ATTEMPTS_MAX: u32 = 12;
/// The pause before a node is asked again by the same request.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a node that has failed is asked last.
const LEFT_OUT_MS: u64 = 500;

/// The nodes, as all clients share them: those that there are, and those that there could be.
#[derive(Debug)]
pub struct Nodes {
    began: Instant,
    all: Vec<Node>,
    /// Set once the clients use TLS.
    credentials: OnceLock<Credentials>,
    /// No node has shown a cluster yet.
    is_new: AtomicBool,
}

#[derive(Debug)]
struct Node {
    name: String,
    address: String,
    plaintext: Clients,
    /// Once set, these replace the plaintext clients.
    secured: OnceLock<Clients>,
    /// Whether it belongs to the cluster, as far as clients know.
    member: AtomicBool,
    /// Milliseconds since `began` until which the node is asked last.
    out_until: AtomicU64,
}

/// The connections to one node.
#[derive(Debug)]
struct Clients {
    load: Client,
    stock: Stock,
    /// For observing the node, apart from the load.
    probe: Client,
}

/// One client.
#[derive(Clone, Debug)]
pub struct Caller {
    nodes: Arc<Nodes>,
    recorder: Arc<Recorder>,
    client: u32,
    /// Whom to ask first; moves on with each request.
    turn: usize,
    /// Whether a node that has failed lately is asked last.
    avoids_failed: bool,
    /// Whether its requests are sloppy, unless their workload is strict.
    sloppy: bool,
    /// Makes the `sequence` writes, with its own timeouts and retries, in place of this caller's attempts.
    retrying: Option<Client>,
}

/// What an operation is about.
#[derive(Clone, Debug)]
pub struct Subject<'a> {
    /// What for.
    pub workload: WorkloadKind,
    /// Which key.
    pub key: &'a str,
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> Self {
        let kind = if is_denial(error.code()) { ErrorKind::Invalid } else { error.kind() };
        Self { kind, no_effect: error.outcome_is_known(), message: error.to_string() }
    }
}

/// How an operation went, for the client that goes on.
#[derive(Clone, Debug)]
pub enum Called<T> {
    /// It was answered.
    Ok(T),
    /// It failed without effect.
    Failed,
    /// It failed, perhaps with effect.
    Unknown,
}

/// What every attempt of an operation asks.
struct Ask<'a> {
    subject: &'a Subject<'a>,
    /// None: it reads.
    change: Option<&'a Change>,
    sloppy: bool,
}

/// What a node has answered.
enum Told {
    Shown(Shown),
    Written(Acknowledged),
}

/// How the attempts of an operation ended.
struct Tried {
    answer: Result<Told, AttemptError>,
    node: usize,
    attempts: u32,
    second_failed_us: Option<u64>,
    unknown: bool,
    errors: Vec<String>,
}

impl Clients {
    /// The load presents the client certificate, and the others present the token.
    fn new(address: &str, credentials: Option<&Credentials>) -> anyhow::Result<Self> {
        let options = Options { pinned: true, attempts: 1, ..Options::default() };
        let probing = Options { timeout: PROBE_WITHIN, ..options.clone() };
        let load = credentials.map_or_else(Client::builder, Credentials::with_certificate);
        let probe = credentials.map_or_else(Client::builder, Credentials::with_token);
        Ok(Self {
            load: load.options(options).connect([address.to_owned()])?,
            stock: Stock::new(address, credentials)?,
            probe: probe.options(probing).connect([address.to_owned()])?,
        })
    }
}

impl Node {
    fn clients(&self) -> &Clients {
        self.secured.get().unwrap_or(&self.plaintext)
    }
}

impl Nodes {
    /// Nodes by name and address, of which the first `founders` are members. Must be called within a
    /// tokio runtime.
    ///
    /// # Errors
    /// If an address is none.
    pub fn new(nodes: &[(String, String)], founders: usize) -> anyhow::Result<Self> {
        let node = |(at, (name, address)): (usize, &(String, String))| -> anyhow::Result<Node> {
            Ok(Node {
                name: name.clone(),
                address: address.clone(),
                plaintext: Clients::new(address, None)?,
                secured: OnceLock::new(),
                member: AtomicBool::new(at < founders),
                out_until: AtomicU64::new(0),
            })
        };
        let nodes = nodes.iter().enumerate().map(node).collect::<Result<_, _>>()?;
        let (credentials, is_new) = (OnceLock::new(), AtomicBool::new(true));
        Ok(Self { began: Instant::now(), all: nodes, credentials, is_new })
    }

    /// Makes one attempt of `coterie init`, until the first node has shown a cluster.
    pub async fn init_if_new(&self) {
        let Some(node) = self.all.first().filter(|_| self.is_new.load(Relaxed)) else { return };
        let client = &node.clients().probe;
        let Ok(status) = client.status(&node.address).await else { return };
        // A failure shows in the nodes' status.
        if !status.cluster_id.is_empty() || client.init(&node.address).await.is_ok() {
            self.is_new.store(false, Relaxed);
        }
    }

    /// The members of one zone, for clients that never leave it.
    pub fn in_zone(&self, zone: usize, zones: usize) -> anyhow::Result<Arc<Self>> {
        let members = self.members().into_iter().filter(|at| at % zones == zone);
        let named: Vec<_> =
            members.map(|at| (self.all[at].name.clone(), self.all[at].address.clone())).collect();
        let nodes = Self::new(&named, named.len())?;
        if let Some(credentials) = self.credentials() {
            nodes.use_credentials(credentials)?;
        }
        Ok(Arc::new(nodes))
    }

    /// Makes every further attempt use TLS and these credentials. Only the first call has an effect.
    ///
    /// # Errors
    /// If one of the files is unusable.
    pub fn use_credentials(&self, credentials: &Credentials) -> anyhow::Result<()> {
        let credentials = self.credentials.get_or_init(|| credentials.clone());
        for node in &self.all {
            let clients = Clients::new(&node.address, Some(credentials))?;
            node.secured.get_or_init(|| clients);
        }
        Ok(())
    }

    /// The credentials in use, unless the clients use plaintext.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.get()
    }

    /// How many there are and could be.
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Those that belong to the cluster, as far as clients know; never none.
    pub fn members(&self) -> Vec<usize> {
        (0..self.all.len()).filter(|&at| self.all[at].member.load(Relaxed)).collect()
    }

    /// Tells clients that a node belongs to the cluster, or does not.
    pub fn set_member(&self, index: usize, member: bool) {
        self.all[index].member.store(member, Relaxed);
    }

    /// A node's name.
    pub fn name(&self, index: usize) -> &str {
        &self.all[index].name
    }

    /// A client of one node alone, and the address to ask it at.
    pub fn client(&self, index: usize) -> (&Client, &str) {
        (&self.all[index].clients().load, &self.all[index].address)
    }

    /// A new client of all members, with the default timeouts and retries. It does not look for other
    /// addresses, because those of pods are unreachable from here.
    ///
    /// # Errors
    /// If the credentials are unusable.
    pub fn retrying_client(&self) -> anyhow::Result<Client> {
        let addresses = self.members().into_iter().map(|at| self.all[at].address.clone());
        let builder =
            self.credentials().map_or_else(Client::builder, Credentials::with_certificate);
        Ok(builder.options(Options { pinned: true, ..Options::default() }).connect(addresses)?)
    }

    /// Like [`Nodes::client`], with a short timeout and a connection that carries no load.
    pub fn probe(&self, index: usize) -> (&Client, &str) {
        (&self.all[index].clients().probe, &self.all[index].address)
    }

    /// The stock gRPC client of one node.
    pub fn stock(&self, index: usize) -> &Stock {
        &self.all[index].clients().stock
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// The member to ask next: of those that have been asked least, in turn, one that has not failed
    /// lately, or else any.
    fn pick(&self, turn: usize, asked: &[usize]) -> usize {
        let (mut order, now) = (self.members(), self.now_ms());
        let first = turn % order.len();
        order.rotate_left(first);
        order.sort_by_key(|&at| {
            let times = asked.iter().filter(|one| **one == at).count();
            (times, self.all[at].out_until.load(Relaxed) > now)
        });
        order[0]
    }
}

impl Ask<'_> {
    async fn once(&self, node: &Node, timeout: Duration) -> Result<Told, AttemptError> {
        let Clients { load: client, stock, .. } = node.clients();
        let (Subject { workload, key }, sloppy) = (self.subject, self.sloppy);
        // Some workloads use the stock client, so that a run tests both clients.
        match (workload, self.change) {
            (WorkloadKind::Mixed, None) => {
                return stock.read(key, sloppy, timeout).await.map(Told::Shown);
            }
            (
                WorkloadKind::Sequence | WorkloadKind::Overwrite | WorkloadKind::Mixed,
                Some(change),
            ) => {
                return stock.write(key, change, sloppy, timeout).await.map(Told::Written);
            }
            _ => {}
        }
        self.through(client, Some(timeout)).await
    }

    async fn through(
        &self,
        client: &Client,
        timeout: Option<Duration>,
    ) -> Result<Told, AttemptError> {
        let (key, strict) = (self.subject.key.to_owned(), Some(self.subject.workload.is_strict()));
        let sloppy = Some(self.sloppy);
        let Some(change) = self.change else {
            let options = ReadOptions {
                strict,
                sloppy,
                all_siblings: true,
                timeout,
                ..ReadOptions::default()
            };
            return Ok(Told::Shown(all_siblings(client.get_with(key, &options).await?)));
        };
        let (context, request_id) = (change.context.clone(), Some(change.request_id));
        let ttl = change.ttl_ms.map(Duration::from_millis);
        let options = WriteOptions {
            strict,
            sloppy,
            context,
            ttl,
            request_id,
            timeout,
            consistency: None,
            ..Default::default()
        };
        let reply = match change.bytes() {
            Some(value) => client.set_with_reply(key, value, &options).await,
            None => client.delete_with_reply(key, &options).await,
        }?;
        let (context, dot) = (reply.written.context, reply.written.receipt.dot);
        Ok(Told::Written(Acknowledged { context, dot, unchecked: reply.unchecked }))
    }
}

impl Caller {
    /// A client with a number.
    pub fn new(nodes: Arc<Nodes>, recorder: Arc<Recorder>, client: u32) -> Self {
        Self {
            nodes,
            recorder,
            client,
            turn: client as usize,
            avoids_failed: true,
            sloppy: false,
            retrying: None,
        }
    }

    /// This client, whose `sequence` writes go through a Rust client of these addresses, if there are any.
    ///
    /// # Errors
    /// If an address is invalid.
    pub fn retrying_through(self, addresses: &[String]) -> anyhow::Result<Self> {
        if addresses.is_empty() {
            return Ok(self);
        }
        let builder = Client::builder().options(Options { pinned: true, ..Options::default() });
        Ok(Self { retrying: Some(builder.connect(addresses.iter().cloned())?), ..self })
    }

    /// This client, with or without sloppy requests.
    pub fn with_sloppy(self, sloppy: bool) -> Self {
        Self { sloppy, ..self }
    }

    /// Whether this client's requests for a workload are sloppy.
    pub fn is_sloppy(&self, workload: WorkloadKind) -> bool {
        self.sloppy && !workload.is_strict()
    }

    /// This client, but it asks the node whose turn it is even if that has just failed others.
    pub fn strictly_in_turn(self) -> Self {
        Self { avoids_failed: false, ..self }
    }

    /// Chooses which node the next request tries first.
    pub fn set_turn(&mut self, turn: usize) {
        self.turn = turn;
    }

    /// Reads a key. Answers with the read's number in the history, and what it showed.
    pub async fn read(&mut self, subject: &Subject<'_>) -> Called<(u64, Shown)> {
        let op = self.invoke(subject, Action::Read, &Change::default());
        let sloppy = self.is_sloppy(subject.workload);
        let tried = self.attempts(&Ask { subject, change: None, sloppy }).await;
        match self.ended(op, tried) {
            Called::Ok(Told::Shown(shown)) => Called::Ok((op, shown)),
            Called::Ok(Told::Written(_)) => unreachable!("a read was asked for"),
            Called::Failed => Called::Failed,
            Called::Unknown => Called::Unknown,
        }
    }

    /// Writes a value or a tombstone. Answers with the context for the next write of the key.
    pub async fn write(&mut self, subject: &Subject<'_>, change: &Change) -> Called<Bytes> {
        let action = if change.value.is_some() { Action::Write } else { Action::Delete };
        let op = self.invoke(subject, action, change);
        let sloppy = self.is_sloppy(subject.workload);
        let tried = self.attempts(&Ask { subject, change: Some(change), sloppy }).await;
        match self.ended(op, tried) {
            Called::Ok(Told::Written(written)) => Called::Ok(written.context),
            Called::Ok(Told::Shown(_)) => unreachable!("a write was asked for"),
            Called::Failed => Called::Failed,
            Called::Unknown => Called::Unknown,
        }
    }

    fn invoke(&self, subject: &Subject<'_>, action: Action, change: &Change) -> u64 {
        let op = self.recorder.next_op();
        self.recorder.record(&Event::Invoke(Invoke {
            t_us: self.recorder.now_us(),
            op,
            client: self.client,
            workload: subject.workload,
            action,
            key: subject.key.to_owned(),
            value: change.value.clone(),
            request: (action != Action::Read).then(|| hex(&change.request_id)),
            strict: subject.workload.is_strict(),
            sloppy: self.is_sloppy(subject.workload),
            basis: change.basis,
            ttl_ms: change.ttl_ms,
        }));
        op
    }

    async fn attempts(&mut self, ask: &Ask<'_>) -> Tried {
        let is_sequence = ask.subject.workload == WorkloadKind::Sequence;
        if let Some(client) = self.retrying.as_ref().filter(|_| is_sequence) {
            // The client answers for its own attempts, so the checkers excuse none of them. It does not
            // say which node has answered.
            let answer = ask.through(client, None).await;
            let unknown = answer.as_ref().is_err_and(|error| !error.no_effect);
            let (node, errors) = (self.nodes.members()[0], Vec::new());
            return Tried { answer, node, attempts: 1, second_failed_us: None, unknown, errors };
        }
        let until = Instant::now() + REQUEST_WITHIN;
        self.turn = self.turn.wrapping_add(1);
        let (mut asked, mut unknown, mut second_failed_us) = (Vec::new(), false, None);
        let mut errors = Vec::new();
        loop {
            let node = if self.avoids_failed || !asked.is_empty() {
                self.nodes.pick(self.turn, &asked)
            } else {
                let members = self.nodes.members();
                members[self.turn % members.len()]
            };
            asked.push(node);
            let attempts = u32::try_from(asked.len()).unwrap_or(u32::MAX);
            let left = until.saturating_duration_since(Instant::now());
            let answer = ask.once(&self.nodes.all[node], left.min(ATTEMPT_WITHIN)).await;
            let Err(error) = &answer else {
                break Tried { answer, node, attempts, second_failed_us, unknown, errors };
            };
            errors.push(format!("{}: {}", self.nodes.name(node), error.message));
            if attempts == 2 {
                second_failed_us = Some(self.recorder.now_us());
            }
            unknown |= !error.no_effect;
            let elsewhere = match error.kind {
                ErrorKind::Invalid | ErrorKind::Refused | ErrorKind::Conflict => false,
                ErrorKind::Unreachable | ErrorKind::Timeout | ErrorKind::Internal => {
                    let out = self.nodes.now_ms() + LEFT_OUT_MS;
                    self.nodes.all[node].out_until.store(out, Relaxed);
                    true
                }
                ErrorKind::Unavailable => true,
            };
            let whole_round = asked.len().is_multiple_of(self.nodes.members().len());
            let pause = if whole_round { PAUSE * attempts } else { Duration::ZERO };
            if !elsewhere || attempts == ATTEMPTS_MAX || Instant::now() + pause >= until {
                break Tried { answer, node, attempts, second_failed_us, unknown, errors };
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn ended(&self, op: u64, tried: Tried) -> Called<Told> {
        let (t_us, node) = (self.recorder.now_us(), self.nodes.name(tried.node).to_owned());
        let Tried { attempts, second_failed_us, .. } = tried;
        match tried.answer {
            Ok(answer) => {
                let (shown, written) = match &answer {
                    Told::Shown(shown) => (Some(shown), None),
                    Told::Written(written) => (None, Some(written)),
                };
                let event = Answer {
                    t_us,
                    op,
                    node,
                    attempts,
                    second_failed_us,
                    values: shown.map(|shown| shown.values.clone()),
                    conflict: shown.and_then(|shown| shown.conflict),
                    dot: written.map(|written| written.dot.clone()),
                    abandoned: written.map(|_| tried.unknown),
                    unchecked: written.map(|written| written.unchecked),
                    errors: tried.errors,
                };
                self.recorder.record(&Event::Ok(event));
                Called::Ok(answer)
            }
            Err(error) => {
                let refused = error.kind == ErrorKind::Refused;
                let error = error.message;
                let failure =
                    Failure { t_us, op, node, attempts, second_failed_us, refused, error };
                let known = !tried.unknown;
                let event = if known { Event::Fail(failure) } else { Event::Unknown(failure) };
                self.recorder.record(&event);
                if known { Called::Failed } else { Called::Unknown }
            }
        }
    }
}

/// What a read with `all_siblings` showed.
pub fn all_siblings(reading: Reading) -> Shown {
    let values = reading.all.iter().map(|one| bulk_value::shorten(&one.value)).collect();
    Shown { values, conflict: None, context: reading.context }
}

fn hex(bytes: &[u8]) -> String {
    let digit = |half: u8| char::from_digit(u32::from(half), 16).unwrap_or('0');
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn a_node_that_has_failed_is_asked_last() {
        let node = |at: u16| (format!("n{at}"), format!("127.0.0.1:{}", 4000 + at));
        let nodes = Nodes::new(&[node(0), node(1), node(2), node(3)], 3).unwrap();
        let asked = [&[][..], &[1], &[1, 2], &[1, 2, 0]];
        assert_eq!(asked.map(|asked| nodes.pick(1, asked)), [1, 2, 0, 1]);
        nodes.all[1].out_until.store(nodes.now_ms() + 60_000, Relaxed);
        let asked = [&[][..], &[2], &[2, 0]];
        assert_eq!(asked.map(|asked| nodes.pick(1, asked)), [2, 0, 1]);
        // One that fails in mid-round takes nobody's turn.
        assert_eq!(nodes.pick(1, &[1]), 2);
        // Who comes is asked, and who has left is not.
        nodes.set_member(3, true);
        nodes.set_member(0, false);
        assert_eq!((nodes.members(), nodes.pick(2, &[])), (vec![1, 2, 3], 3));
    }

    #[tokio::test]
    async fn a_write_that_nobody_took_has_failed_and_is_written_down() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history");
        let recorder = Arc::new(Recorder::create(&path).unwrap());
        let (closed, _held) = crate::closed_port::closed_port().await;
        let nodes = Nodes::new(&[("n0".to_owned(), closed.to_string())], 1).unwrap();
        let mut caller = Caller::new(Arc::new(nodes), recorder.clone(), 0);
        let subject = Subject { workload: WorkloadKind::Set, key: "set/a" };
        let change = Change { value: Some("v".to_owned()), ..Change::default() };
        assert_matches!(caller.write(&subject, &change).await, Called::Failed);
        recorder.finish().unwrap();
        let history = crate::history::History::read(&path).unwrap();
        assert_matches!(&history.ops[0].outcome, crate::history::Outcome::Fail(f) if f.attempts > 1
        );
        assert!(history.ops[0].second_failed_us() < history.ops[0].ended_us());
        assert!(history.ops[0].second_failed_us().is_some());
    }
}
