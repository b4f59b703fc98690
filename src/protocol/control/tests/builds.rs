//! Builds other than this one, as the test network runs them.

use bytes::Bytes;

use crate::protocol::control::upgrade::{FEATURE_KEY, PROBE};
use crate::protocol::control::wire::features::Steps;
use crate::protocol::control::wire::messages::{ControlMessage, Hello, Said};
use crate::protocol::control::{Control, ControlError, wire::encoding::whole};
use crate::protocol::feature::FeatureLevel;
use crate::protocol::message::FORMAT;

/// The binary and the `[upgrade]` settings that a node starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Build {
    /// The first release: it knows nothing of feature levels.
    First,
    /// The release that supports level 1.
    Second,
    Current,
    /// The current build with `upgrade.max_feature_level = 0`.
    Held,
    /// A later build that supports one more level.
    Next,
    /// A build with another envelope format.
    OtherEnvelope,
}

/// The steps that are durable on a disk. Once there are any, the directory format has been raised.
pub fn stored_steps(disk: &std::collections::BTreeMap<Bytes, Bytes>) -> Option<Steps> {
    disk.get(FEATURE_KEY).map(|value| whole(value, Steps::decode).unwrap())
}

impl Build {
    /// Turns a control core into one of this build.
    pub fn start(self, mut control: Control, is_raised: bool) -> Result<Control, ControlError> {
        match self {
            Self::First if is_raised => return Err(ControlError::Config("newer format".into())),
            Self::First => control.upgrade.imitate(FeatureLevel::BASE, FORMAT),
            Self::Second => control.upgrade.imitate(FeatureLevel(1), FORMAT),
            Self::Current => {}
            Self::Held => control.limit_feature_level(FeatureLevel::BASE),
            Self::Next => control.upgrade.imitate(FeatureLevel(FeatureLevel::NEWEST.0 + 1), FORMAT),
            Self::OtherEnvelope => control.upgrade.imitate(FeatureLevel::NEWEST, FORMAT + 1),
        }
        Ok(control)
    }

    /// Whether this build has the message, and does not ignore it.
    pub fn knows(self, message: &Bytes) -> bool {
        self != Self::First
            || !matches!(
                Said::decode(message.clone()).unwrap().message,
                ControlMessage::Alive(PROBE) | ControlMessage::Features(_)
            )
    }

    /// Fails the test if this build would log the message as unreadable.
    pub fn assert_can_read(self, message: &Bytes) {
        if self == Self::First {
            let said = Said::decode(message.clone()).unwrap();
            assert!(!matches!(said.message, ControlMessage::Features(_)), "{said:?}");
        }
    }

    /// A hello as this build reads it.
    pub fn read_hello(self, hello: Bytes) -> Bytes {
        let is_new = || Hello::decode(hello.clone()).unwrap().requirement.is_some();
        if self == Self::First && is_new() { Bytes::from_static(b"coth\xff") } else { hello }
    }

    /// A rejection as this build reads it: the first release finds no requirement in it.
    pub fn read_rejection(self, reason: String) -> String {
        if self == Self::First { reason.replacen(": node ", ":  node ", 1) } else { reason }
    }
}
