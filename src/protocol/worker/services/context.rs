//! The bundle of shared services that a worker lends to a component for one event.

use super::env::{Env, WorkerOptions};
use super::epochs::ActorEpochs;
use super::gc_state::GcState;
use super::losses::Losses;
use super::rpc::Rpc;
use super::storage::Storage;

/// What a component borrows while it handles an event.
///
/// `losses` and `gc` are here because every read and write must consult them. Rebuild and tombstone
/// GC maintain them. Other components only report to them, through the methods in `loss_rules` and
/// `gc_rules`.
#[derive(Debug)]
pub struct Context {
    pub env: Env,
    pub store: Storage,
    pub rpc: Rpc,
    pub epochs: ActorEpochs,
    pub losses: Losses,
    pub gc: GcState,
}

impl Context {
    pub fn new(config: WorkerOptions) -> Self {
        let env = Env::new(config);
        Self {
            store: Storage::new(&env),
            rpc: Rpc::default(),
            epochs: ActorEpochs::default(),
            losses: Losses::default(),
            gc: GcState::default(),
            env,
        }
    }
}
