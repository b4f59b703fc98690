//! Builds other than this one, as the test network runs them.

use bytes::Bytes;

use crate::control::Control;
use crate::control::upgrade::FEATURE_KEY;
use crate::control::wire::encoding::whole;
use crate::control::wire::features::Steps;
use crate::wire::{FORMAT, FeatureLevel};

/// The highest level at which this build does not serve.
pub const BELOW_FLOOR: FeatureLevel = FeatureLevel(FeatureLevel::OLDEST.0 - 1);

/// The binary and the `[upgrade]` settings that a node starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Build {
    /// The release before the previous one.
    Older,
    /// The previous release, held at the level of the one before.
    PreviousHeld,
    Previous,
    Current,
    /// A later build that supports one more level.
    Next,
    /// The same, held at this build's level.
    Held,
    /// A later build that supports two more levels.
    AfterNext,
    /// A build with another envelope format.
    OtherEnvelope,
}

/// The steps that are durable on a disk. The directory format follows the prepared level.
pub fn stored_steps(disk: &std::collections::BTreeMap<Bytes, Bytes>) -> Option<Steps> {
    disk.get(FEATURE_KEY).map(|value| whole(value, Steps::decode).unwrap())
}

impl Build {
    pub fn oldest(self) -> FeatureLevel {
        let is_earlier = matches!(self, Self::Older | Self::PreviousHeld);
        if is_earlier { BELOW_FLOOR } else { FeatureLevel::OLDEST }
    }

    pub fn supported(self) -> FeatureLevel {
        match self {
            Self::Older => BELOW_FLOOR,
            Self::PreviousHeld | Self::Previous => FeatureLevel::OLDEST,
            Self::Current | Self::OtherEnvelope => FeatureLevel::NEWEST,
            Self::Next | Self::Held => FeatureLevel(FeatureLevel::NEWEST.0 + 1),
            Self::AfterNext => FeatureLevel(FeatureLevel::NEWEST.0 + 2),
        }
    }

    /// Turns a control core that supports this build's level into one of this build.
    pub fn configure(self, control: &mut Control) {
        control.upgrade.imitate(self.oldest(), FORMAT + u8::from(self == Self::OtherEnvelope));
        if matches!(self, Self::PreviousHeld | Self::Held) {
            control.limit_feature_level(FeatureLevel(self.supported().0 - 1));
        }
    }
}
