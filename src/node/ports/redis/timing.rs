//! Times the commands of a connection for `coterie top`.
//!
//! Only the time in which the node works for the connection counts. A command is therefore not slow
//! because it waits behind another one, or for its client to read. Commands that end together share a row.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::metrics::RequestResult;
use coterie_health::top::origin::Origin;
use coterie_health::top::slow_log::{Asked, SlowLog, client_details};
use coterie_health::top::subject::Subject;
use coterie_redis::{Command, Run, is};

use super::hello::Client;
use super::login::Login;
use super::plan::Plan;
use crate::ports::timer::outcome;

/// The work of a connection since its last reply.
pub(super) struct Timing<'a> {
    log: &'a SlowLog,
    timeout: Duration,
    origin: Origin,
    spent: Duration,
    /// Of a command whose plan does not keep it.
    subject: Option<Subject>,
    /// Whether a command has ended since the last call of [`Self::settle`].
    has_ended: bool,
    slow: Option<Slow>,
}

/// The commands that have ended after slow work, under the name of the likeliest cause.
struct Slow {
    asked: Asked,
    suspicion: Suspicion,
    result: RequestResult,
}

/// How likely a command is to have taken the time, if several end together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Suspicion {
    Ordinary,
    Script,
    Failed,
}

impl<'a> Timing<'a> {
    pub(super) fn new(log: &'a SlowLog, timeout: Duration, client: SocketAddr) -> Self {
        Self {
            log,
            timeout,
            origin: Origin::new(client),
            spent: Duration::ZERO,
            subject: None,
            has_ended: false,
            slow: None,
        }
    }

    pub(super) fn origin(&self) -> Origin {
        self.origin
    }

    pub(super) fn spend(&mut self, time: Duration) {
        self.spent += time;
    }

    pub(super) fn note_subject(&mut self, subject: Subject) {
        self.subject = Some(subject);
    }

    /// Takes a command that has got its reply.
    pub(super) fn end(&mut self, plan: &Plan, result: RequestResult) {
        let Some((command, _)) = plan.counted.filter(|_| !plan.is_local) else { return };
        self.has_ended = true;
        if self.is_slow(self.spent) {
            self.blame(command, plan, result);
        }
    }

    /// Records the commands that have ended together, and starts anew.
    pub(super) fn settle(&mut self, client: &Client, login: &Login) {
        if !self.has_ended {
            return;
        }
        if let Some(Slow { asked, result, .. }) = &self.slow {
            self.record(self.origin, asked, self.spent, *result, client, login);
        }
        *self = Self::new(self.log, self.timeout, self.origin.client);
    }

    /// Takes a command that was answered at once, and so has a time of its own.
    pub(super) fn end_local(
        &self,
        command: &Command,
        took: Duration,
        result: RequestResult,
        client: &Client,
        login: &Login,
    ) {
        if self.is_slow(took) {
            let asked = Asked { operation: command.name, subject: Subject::None, batch_size: 1 };
            self.record(Origin::new(self.origin.client), &asked, took, result, client, login);
        }
    }

    fn is_slow(&self, took: Duration) -> bool {
        self.log.is_slow(took, self.timeout)
    }

    #[cold]
    fn blame(&mut self, command: &'static Command, plan: &Plan, result: RequestResult) {
        let suspicion = Suspicion::of(plan, result);
        let mut keys = plan.tasks.iter().flat_map(|task| task.target.keys());
        let is_batch = command.is_divisible() || command.name == "exec";
        let batch_size = if is_batch { keys.clone().count().max(1) } else { 1 };
        let subject = match keys.next() {
            Some(key) => Subject::Register(key.database().into(), key.name()),
            None => self.subject.clone().unwrap_or(Subject::None),
        };
        let asked = Asked { operation: command.name, subject, batch_size };
        let Some(slow) = &mut self.slow else {
            self.slow = Some(Slow { asked, suspicion, result });
            return;
        };
        let batch_size = slow.asked.batch_size + batch_size;
        if suspicion > slow.suspicion {
            *slow = Slow { asked, suspicion, result };
        }
        slow.asked.batch_size = batch_size;
    }

    fn record(
        &self,
        origin: Origin,
        asked: &Asked,
        took: Duration,
        result: RequestResult,
        client: &Client,
        login: &Login,
    ) {
        let details = || client_details(origin.client, login.user().as_deref(), client.names());
        self.log.record(origin, asked, took, outcome(result), details);
    }
}

impl Suspicion {
    fn of(plan: &Plan, result: RequestResult) -> Self {
        if result > RequestResult::ClientError {
            Self::Failed
        } else if plan.tasks.iter().any(|task| matches!(task.command.run, Run::Script)) {
            Self::Script
        } else {
            Self::Ordinary
        }
    }
}

/// What a command that runs alone is about.
pub(super) fn subject_of(command: &Command, args: &[Bytes], database: u8) -> Subject {
    let pattern = match command.name {
        "keys" => Some(args[1].clone()),
        "scan" => {
            let given = args[2..].as_chunks::<2>().0.iter().rfind(|option| is(&option[0], "match"));
            Some(given.map_or(Bytes::from_static(b"*"), |option| option[1].clone()))
        }
        _ => None,
    };
    match (pattern, command.keys_in(args).next()) {
        (Some(pattern), _) => Subject::Pattern(database.into(), pattern),
        (None, Some(key)) => Subject::Register(database.into(), key.clone()),
        (None, None) => Subject::None,
    }
}
