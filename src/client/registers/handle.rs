//! The handle that all register calls start from.

use std::time::Duration;

use crate::handle::Client;

/// The registers of a cluster. It is cheap to clone, and shares the client's nodes and credentials.
#[derive(Clone, Debug)]
pub struct Registers {
    pub(super) client: Client,
    pub(super) timeout: Duration,
}

impl Client {
    /// The cluster's registers.
    #[must_use]
    pub fn registers(&self) -> Registers {
        Registers { client: self.clone(), timeout: self.shared.options.timeout }
    }
}

impl Registers {
    /// The same registers, with another [timeout](crate::Options::timeout) for each call.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { client: self.client.clone(), timeout }
    }

    #[doc(hidden)]
    pub fn client(&self) -> &Client {
        &self.client
    }
}
