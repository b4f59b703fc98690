//! The events of calls to the `Registers` service. A call is one attempt, through one node.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Clients that have their own keys. Each group is judged alone, so that its failures cannot hide
/// among the successes of another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Group {
    /// Uses the scenario's protocol.
    #[default]
    Main,
    /// Redis clients. On Kubernetes they renew their connections, and so leave before a node stops.
    Redis,
    /// Redis clients that hold each connection until the node closes it, as stock clients do.
    HeldRedis,
}

/// What register clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Workload {
    /// Adds 1 to shared counters, with Increment or with a compare-and-set.
    Counter,
    /// Sets a fresh key if it is absent, at the same moment as other clients.
    Claim,
    /// Gets, sets, deletes and expires a few shared keys, with and without conditions.
    Mixed,
    /// Reads and increments many keys at a fixed rate, and retries until it succeeds.
    Probe,
}

/// How register clients reach the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    #[default]
    Grpc,
    /// Each client stays with the Redis port of one node.
    Redis,
    /// All clients use the Redis port of the node that the sentinels name.
    Sentinel,
}

/// What the checkers need to know of the register clients. It is part of the history's header.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Setup {
    #[serde(default)]
    pub protocol: Protocol,
    pub workloads: BTreeSet<Workload>,
    /// How long after a node has read a call it may still start it.
    pub deadline_ms: u64,
    pub failed_percent_max: f64,
    pub after_kill_ms_max: u64,
    pub after_pause_ms_max: u64,
}

/// A call begins.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Call {
    pub t_us: u64,
    /// Its number, unique in the run.
    pub op: u64,
    #[serde(default)]
    pub group: Group,
    pub workload: Workload,
    pub purpose: Purpose,
    pub node: String,
    pub key: String,
    pub request: Request,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    Load,
    /// Repeats a probe, whose first call has this number.
    RetryOf(u64),
    /// Reads the key after the last fault.
    Final,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "rpc", rename_all = "snake_case")]
pub enum Request {
    Get,
    Set {
        value: String,
        ttl_ms: Option<u64>,
        condition: Option<Condition>,
    },
    Delete {
        condition: Option<Condition>,
    },
    /// Adds 1.
    Increment,
    Expire {
        ttl_ms: Option<u64>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    Exists(bool),
    Version(Version),
    Value(String),
}

/// A string in JSON, because versions exceed 2^53. Zero means that the register does not exist.
/// Redis replies carry no versions, so there every register that exists has version 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Version(pub u64);

/// A call ends.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Reply {
    pub t_us: u64,
    pub op: u64,
    #[serde(flatten)]
    pub response: Response,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    Answer(Answer),
    Error(Error),
}

/// The register after a call. A Set or an Expire that changed it leaves the value empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    pub changed: bool,
    pub version: Version,
    pub value: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Error {
    pub outcome: Outcome,
    /// The node's reason, or else the gRPC code. For Redis, the first word of the error.
    pub reason: String,
    pub message: String,
    /// A Redis connection stayed open, but no reply arrived in time.
    #[serde(default)]
    pub timed_out: bool,
}

/// What a client knows after an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The node never took the request.
    NotSent,
    /// The node said that nothing was changed.
    Known,
    /// The node said that the write may have taken effect.
    Unknown,
    /// The connection broke, or the deadline passed without a response.
    Broken,
}

/// A call and its reply. There is no reply if the run was interrupted.
#[derive(Clone, Debug, PartialEq)]
pub struct Op {
    pub call: Call,
    pub reply: Option<Reply>,
}

impl Group {
    /// Follows the run's ID in the group's keys.
    pub fn key_segment(self) -> &'static str {
        match self {
            Self::Main => "",
            Self::Redis => "/redis",
            Self::HeldRedis => "/held-redis",
        }
    }
}

impl Error {
    pub fn new(outcome: Outcome, reason: impl Into<String>, message: impl Into<String>) -> Self {
        Self { outcome, reason: reason.into(), message: message.into(), timed_out: false }
    }
}

impl Workload {
    /// As scenarios spell it. Its keys begin with this.
    pub fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Claim => "claim",
            Self::Mixed => "mixed",
            Self::Probe => "probe",
        }
    }
}

impl TryFrom<String> for Version {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.0.to_string()
    }
}

impl Op {
    pub fn answer(&self) -> Option<&Answer> {
        match &self.reply.as_ref()?.response {
            Response::Answer(answer) => Some(answer),
            Response::Error(_) => None,
        }
    }

    pub fn error(&self) -> Option<&Error> {
        match &self.reply.as_ref()?.response {
            Response::Answer(_) => None,
            Response::Error(error) => Some(error),
        }
    }

    /// `None` if the call was answered.
    pub fn outcome(&self) -> Option<Outcome> {
        self.answer().is_none().then(|| self.error().map_or(Outcome::Broken, |it| it.outcome))
    }

    pub fn ended_us(&self) -> u64 {
        self.reply.as_ref().map_or(u64::MAX, |reply| reply.t_us)
    }

    pub fn is_write(&self) -> bool {
        self.call.request != Request::Get
    }

    /// Whether the node acknowledged a change.
    pub fn has_changed(&self) -> bool {
        self.answer().is_some_and(|answer| answer.changed)
    }

    /// Whether it is a write that may or may not have taken effect.
    pub fn is_unknown(&self) -> bool {
        self.is_write() && matches!(self.outcome(), Some(Outcome::Unknown | Outcome::Broken))
    }

    /// The value that a Set carries.
    pub fn value(&self) -> Option<&str> {
        if let Request::Set { value, .. } = &self.call.request { Some(value) } else { None }
    }
}
