//! A rollback that was found only after the disk had been confirmed.
//!
//! The node may have served old data and voted with it, which no rebuild undoes. The finding is
//! therefore stored until an operator accepts it. It outlasts the node ID. Release 0.1.5 ignores it.

use coterie_base::Wall;

use crate::codec::{DecodeError, Reader};
use crate::control::env::Env;
use crate::control::interface::Level;
use crate::control::persistence::Pending;
use crate::control::wire::encoding::{delete, put, put_u64};

pub(crate) const LATE_KEY: &[u8] = b"control/late-rollback";

#[derive(Default)]
pub(crate) struct LateRollback {
    found: Option<Wall>,
}

impl LateRollback {
    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { found: Some(Wall(r.u64()?)) })
    }

    /// When it was found, unless it has been accepted.
    pub(crate) fn found(&self) -> Option<Wall> {
        self.found
    }

    pub(crate) fn record(&mut self, env: &mut Env) {
        let found = *self.found.insert(env.now.wall);
        env.persist(vec![put(LATE_KEY, |out| put_u64(out, found.0))], Pending::Nothing);
        let line = "this node has served from a rolled-back data directory, so acknowledged writes \
                    may be lost: check your data, and then run `coterie accept-rollback`";
        env.log(Level::Warn, line.to_owned());
    }

    pub(crate) fn accept(&mut self, env: &mut Env) {
        if self.found.take().is_some() {
            env.persist(vec![delete(LATE_KEY)], Pending::Nothing);
            let line = "an operator has accepted the rollback of this node's data directory";
            env.log(Level::Info, line.to_owned());
        }
    }
}
