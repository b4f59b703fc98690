//! The released configuration, inputs, effects and messages of a worker, which can never change.
//!
//! The product does not use them. Each conversion matches every variant, so a new one does not compile
//! until it is decided here what a released program sees of it.

/// Converts the listed variants, which both enums have in the same form. Ordinary match arms follow.
macro_rules! convert {
    ($value:expr, $from:ident => $to:ident, [$($name:ident $fields:tt),*], $($arms:tt)*) => {
        match $value {
            $($from::$name $fields => $to::$name $fields,)*
            $($arms)*
        }
    };
}

mod adapter;
mod defect;
mod message;
mod step;

pub(crate) use self::adapter::step_released;
pub use self::defect::{Defect, WorkerConfig};
pub use self::message::{DataMessage, Envelope, Message};
pub use self::step::{Effect, Event, Input};
