//! Closes the connections of a port that stays open.

use std::sync::{Arc, Mutex};

use coterie_base::sync::lock;
use futures_util::FutureExt as _;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Gives each connection a token that tells it to finish its requests and close.
pub(crate) struct Closing(Arc<Mutex<CancellationToken>>);

impl Closing {
    /// `stop` cancels all tokens. Each `disconnect` cancels those that exist by then.
    pub(crate) fn new(stop: &CancellationToken, disconnect: Option<Arc<Notify>>) -> Self {
        let current = Arc::new(Mutex::new(stop.child_token()));
        if let Some(disconnect) = disconnect {
            let (stop, current) = (stop.clone(), current.clone());
            let renew = async move {
                while stop.run_until_cancelled(disconnect.notified()).await.is_some() {
                    std::mem::replace(&mut *lock(&current), stop.child_token()).cancel();
                }
            };
            tokio::spawn(renew.boxed());
        }
        Self(current)
    }

    pub(crate) fn token(&self) -> CancellationToken {
        lock(&self.0).child_token()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_disconnect_spares_later_connections_and_a_stop_does_not() {
        let (stop, disconnect) = (CancellationToken::new(), Arc::new(Notify::new()));
        let closing = Closing::new(&stop, Some(disconnect.clone()));
        let earlier = closing.token();
        disconnect.notify_one();
        earlier.cancelled().await;
        let later = closing.token();
        assert!(!later.is_cancelled());
        stop.cancel();
        assert!(later.is_cancelled());
    }
}
