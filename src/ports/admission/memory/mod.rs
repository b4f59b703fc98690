//! The memory that clients make a node hold, on all ports.
//!
//! ```text
//!   tab      what the running call holds, wherever in its task it reads
//!   charge   bytes of the pool, on the account of one connection
//!   pool     decides who gets room
//!   queue    the order of those who wait, and which of them must give up
//!   holders  what each connection holds, and which are too slow to keep it
//! ```

mod charge;
mod holders;
mod pool;
mod queue;
pub(crate) mod tab;
#[cfg(test)]
mod tests;

pub(crate) use self::charge::{Account, Charge};
pub(crate) use self::holders::Stage;
pub use self::pool::Pool;
pub(crate) use self::pool::{Loan, Need, SMALL_BYTES, Standing};
