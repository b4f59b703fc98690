//! The request pool, which bounds the memory that clients make a node hold, on all ports.
//!
//! ```text
//!   tab      the charge of the running call, in a task-local variable
//!   charge   bytes of the pool, on the account of one connection
//!   pool     decides which requests get room
//!   queue    orders the waiting requests, and breaks deadlocks among them
//!   holders  tracks what each connection holds, and closes slow ones
//! ```

mod charge;
mod holders;
mod pool;
mod queue;
pub(crate) mod tab;
#[cfg(test)]
mod tests;

pub(crate) use self::charge::{Account, Charge};
pub(crate) use self::holders::ChargeStage;
pub use self::pool::Pool;
pub(crate) use self::pool::{Loan, Need, SMALL_BYTES, Standing};
