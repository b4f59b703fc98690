//! Error replies. Decisions use an error's kind, never its text.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::metrics::Reason;
use coterie_base::text::NOTHING_CHANGED;

/// How much of a client's text an error repeats.
const QUOTED_BYTES_MAX: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub kind: ErrorKind,
    why: Cow<'static, str>,
    says_unchanged: bool,
    reason: Option<Reason>,
    /// A thin pointer, because every element of a reply is as large as an error.
    unsupported: Option<Arc<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    Generic,
    /// An error that Redis would not give. It has its own code, because phpredis returns `ERR` as
    /// `false`, which is also a result.
    Refused,
    /// The refusal of a script that has run out of time or memory.
    Stopped,
    /// The refusal of a script that has published where its messages could lose their order. The port
    /// sends it again, so no client sees this.
    NeedsOrder,
    /// The refusal of keys that must change together, but are in several slots. It has the code of
    /// Redis Cluster, after which libraries such as Redisson work slot by slot.
    SeveralSlots,
    /// The refusal of a script while earlier ones cannot be interrupted.
    Busy,
    /// A text that includes its code, such as a script's own error. It decides nothing.
    Verbatim,
    ClusterDown,
    CrossSlot,
    ExecAbort,
    /// The node has no placement yet.
    Loading,
    Moved,
    NoAuth,
    NoPerm,
    NoProto,
    NoScript,
    /// The disks or the memory for requests are full. As at Redis's `maxmemory`, reads and deletes work.
    Oom,
    ReadOnly,
    /// One command cannot run, while others can. It must not get NOREPLICAS or CLUSTERDOWN: libraries
    /// take those to hold for the whole node, and resend a pipeline whose other writes took effect.
    Unavailable,
    WrongPass,
    WrongType,
}

impl ErrorKind {
    /// The start of the reply, on which clients match.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Generic => "ERR ",
            Self::Refused | Self::Stopped | Self::NeedsOrder => "REFUSED ",
            Self::Busy => "BUSY ",
            Self::Verbatim => "",
            Self::ClusterDown => "CLUSTERDOWN ",
            Self::CrossSlot | Self::SeveralSlots => "CROSSSLOT ",
            Self::ExecAbort => "EXECABORT ",
            Self::Loading => "LOADING ",
            Self::Moved => "MOVED ",
            Self::NoAuth => "NOAUTH ",
            Self::NoPerm => "NOPERM ",
            Self::NoProto => "NOPROTO ",
            Self::NoScript => "NOSCRIPT ",
            Self::Oom => "OOM ",
            Self::ReadOnly => "READONLY ",
            Self::Unavailable => "UNAVAILABLE ",
            Self::WrongPass => "WRONGPASS ",
            Self::WrongType => "WRONGTYPE ",
        }
    }
}

impl Error {
    pub fn new(kind: ErrorKind, why: impl Into<String>) -> Self {
        Self {
            kind,
            why: Cow::Owned(why.into()),
            says_unchanged: false,
            reason: None,
            unsupported: None,
        }
    }

    pub const fn of(kind: ErrorKind, why: &'static str) -> Self {
        Self {
            kind,
            why: Cow::Borrowed(why),
            says_unchanged: false,
            reason: None,
            unsupported: None,
        }
    }

    pub const fn fixed(why: &'static str) -> Self {
        Self::of(ErrorKind::Generic, why)
    }

    pub fn refusal(why: impl Into<String>) -> Self {
        Self::new(ErrorKind::Refused, why)
    }

    pub fn stopped(after: Duration) -> Self {
        let why = format!("the script was stopped after {after:?} (see redis.script_time)");
        Self::new(ErrorKind::Stopped, why).unchanged()
    }

    pub(super) fn out_of_memory(bytes: usize) -> Self {
        let why = format!("the script needs more than {bytes} bytes of memory");
        Self::new(ErrorKind::Stopped, why).because(Reason::Memory).unchanged()
    }

    pub(super) fn verbatim(text: String) -> Self {
        Self::new(ErrorKind::Verbatim, text)
    }

    pub fn subcommand(args: &[Bytes]) -> Self {
        let (command, name) = (quoted(&args[0].to_ascii_uppercase()), quoted(&args[1]));
        let what = format!("unknown subcommand '{name}' of {command}");
        Self::from(what + ", wrong arguments, or not supported by Coterie")
            .with_unsupported(format!("{command}|{name}"))
    }

    pub fn arity(command: &str) -> Self {
        format!("wrong number of arguments for '{command}' command").into()
    }

    /// Also tells the client that nothing was changed.
    #[must_use]
    pub const fn unchanged(mut self) -> Self {
        self.says_unchanged = true;
        self
    }

    pub(super) fn says_unchanged(&self) -> bool {
        self.says_unchanged
    }

    /// Sets what the operator is told. `None` hides an error that follows from an earlier refusal.
    #[must_use]
    pub fn because(self, reason: impl Into<Option<Reason>>) -> Self {
        Self { reason: reason.into(), ..self }
    }

    /// `None` unless the operator should see it.
    pub fn reason(&self) -> Option<Reason> {
        self.reason.or(match (self.kind, &self.unsupported) {
            (ErrorKind::Stopped, _) => Some(Reason::ScriptTime),
            (ErrorKind::CrossSlot, _) => Some(Reason::CrossSlot),
            (ErrorKind::Refused | ErrorKind::Busy, None) => Some(Reason::Other),
            (ErrorKind::Refused, Some(_)) => Some(Reason::Unsupported),
            (_, Some(_)) => Some(Reason::UnknownCommand),
            (_, None) => None,
        })
    }

    pub(super) fn with_unsupported(self, name: String) -> Self {
        Self { unsupported: Some(Arc::new(name)), ..self }
    }

    /// The command that Coterie lacks. A subcommand has the form `CLIENT|list`.
    pub fn unsupported(&self) -> Option<&str> {
        self.unsupported.as_deref().map(String::as_str)
    }

    /// Whether it rolls back its script or transaction.
    pub fn is_refusal(&self) -> bool {
        use ErrorKind::{Busy, NeedsOrder, Refused, SeveralSlots, Stopped};
        matches!(self.kind, Refused | Stopped | NeedsOrder | SeveralSlots | Busy)
    }

    pub fn why(&self) -> &str {
        &self.why
    }

    /// The text without the code.
    pub fn message(&self) -> String {
        self.parts()[1..].concat()
    }

    pub fn text(&self) -> String {
        self.parts().concat()
    }

    pub fn size(&self) -> usize {
        self.parts().map(str::len).iter().sum()
    }

    fn parts(&self) -> [&str; 3] {
        [self.kind.prefix(), &self.why, if self.says_unchanged { NOTHING_CHANGED } else { "" }]
    }
}

impl From<String> for Error {
    fn from(why: String) -> Self {
        Self::new(ErrorKind::Generic, why)
    }
}

/// A client's text, as an error may repeat it.
pub fn quoted(text: &[u8]) -> String {
    text[..text.len().min(QUOTED_BYTES_MAX)].escape_ascii().to_string()
}
