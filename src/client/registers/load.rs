//! The calls of the tools that copy registers: restore and import. The client's throttle repeats them,
//! even after an unknown outcome. The exception is `unload`.
//!
//! The *throttle* paces the calls of such a tool, and its *window* bounds their bytes in flight. A restore that takes
//! several calls *closes* its group meanwhile, so that applications cannot read it half restored.

use bytes::Bytes;
use coterie_proto::{
    RegisterDeleteRequest, RegisterDumpRequest, RegisterDumpResponse, RegisterGroupLoadRequest,
    RegisterGroupLoadResponse, RegisterLimitsRequest, RegisterLoadRequest, RegisterWriteResponse,
};
use futures_util::TryFutureExt as _;

use super::call::{Call, Kind, Sending};
use super::{Condition, Registers};
use crate::error::Error;
use crate::link::{GroupStub, Stub};
use crate::options::expires_ms;
use crate::throttle::{Outlasts, Overload as _};
use crate::window::Setback;

/// A larger transaction is not repeated after a timeout, because the link may be too slow for it.
const REPEATED_BYTES_MAX: usize = 128 << 10;

/// A value to store in a register.
#[doc(hidden)]
pub struct Load {
    pub database: u8,
    pub name: Bytes,
    /// The number of a `RegisterType`.
    pub kind: u8,
    /// In its stored form.
    pub value: Bytes,
    /// In Unix milliseconds. The node judges it, and stores a value that has expired as such.
    pub expires_ms: Option<u64>,
    /// The version that the register must have.
    pub version: Option<u64>,
}

/// Registers of one slot to store at one instant. The fields are those of [`RegisterGroupLoadRequest`].
#[doc(hidden)]
pub struct GroupLoad {
    pub registers: Vec<Load>,
    pub group: Bytes,
    pub sort_prefixes: Vec<Bytes>,
    pub missing_only: bool,
}

impl Load {
    fn bytes(&self) -> usize {
        self.name.len() + self.value.len()
    }

    fn to_proto(&self) -> RegisterLoadRequest {
        RegisterLoadRequest {
            key: self.name.clone(),
            value: self.value.clone(),
            ttl_ms: 0,
            expires_ms: expires_ms(self.expires_ms),
            deadline: None,
            condition: self.version.map(|it| Condition::Version(it).into_proto()),
            database: self.database.into(),
            r#type: self.kind.into(),
        }
    }
}

impl GroupLoad {
    /// Whether the error shows that the registers need smaller calls on this link.
    pub fn is_too_slow(&self, error: &Error) -> bool {
        error.setback().is_some_and(|setback| !self.outlasts()(setback))
    }

    fn bytes(&self) -> usize {
        self.registers.iter().map(Load::bytes).sum()
    }

    fn outlasts(&self) -> Outlasts {
        let is_large = self.registers.len() > 1 && self.bytes() > REPEATED_BYTES_MAX;
        if is_large { |setback| setback != Setback::Timeout } else { |_| true }
    }
}

impl Registers {
    /// Creates those registers of one slot that do not exist, in transactions that fit the window. Returns for
    /// each whether its transaction has created all of its registers.
    #[doc(hidden)]
    pub async fn create_many(&self, loads: &[Load]) -> Vec<bool> {
        let create = async |places: Vec<usize>| {
            let message = || RegisterGroupLoadRequest {
                registers: places.iter().map(|at| loads[*at].to_proto()).collect(),
                missing_only: true,
                ..RegisterGroupLoadRequest::default()
            };
            let loaded = self.load_many(&message).await.map_err(Error::repeatable);
            vec![loaded.map(|it| it.succeeded && it.written == places.len() as u64); places.len()]
        };
        let places = (0..loads.len()).collect();
        let results = match &self.client.throttle {
            Some(throttle) => {
                throttle.many(places, |at| loads[*at].bytes(), |_| true, create).await
            }
            None => create(places).await,
        };
        results.into_iter().map(|it| it.unwrap_or(false)).collect()
    }

    #[doc(hidden)]
    pub async fn load_group(&self, load: &GroupLoad) -> Result<RegisterGroupLoadResponse, Error> {
        let message = || RegisterGroupLoadRequest {
            registers: load.registers.iter().map(Load::to_proto).collect(),
            group: load.group.clone(),
            sort_prefixes: load.sort_prefixes.clone(),
            missing_only: load.missing_only,
            ..RegisterGroupLoadRequest::default()
        };
        let size = (load.registers.len(), load.bytes());
        self.persist(size, load.outlasts(), || self.load_many(&message)).await
    }

    /// Closes or reopens the group or hash tag of a register, for a restore. `owner` identifies that restore. Unless it
    /// is 0, the call fails if another restore has closed the group.
    #[doc(hidden)]
    pub async fn set_closed(&self, name: &Bytes, is_closed: bool, owner: u64) -> Result<(), Error> {
        let message = || RegisterGroupLoadRequest {
            close: is_closed.then(|| name.clone()),
            reopen: (!is_closed).then(|| name.clone()),
            owner,
            ..RegisterGroupLoadRequest::default()
        };
        self.persist((1, 0), |_| true, || self.load_many(&message)).await.map(drop)
    }

    /// Whether a read of this register is refused because of a restore.
    #[doc(hidden)]
    pub async fn is_closed(&self, name: &Bytes) -> bool {
        self.get(name.clone()).await.is_err_and(|error| error.reason() == "GROUP_RESTORING")
    }

    /// Deletes a register, `during_restore` even if its group is closed. Returns false if it lacks the `version`.
    /// It is not repeated after an unknown outcome, because an attempt could then take effect after a later write.
    #[doc(hidden)]
    pub async fn unload(
        &self,
        name: &Bytes,
        version: Option<u64>,
        during_restore: bool,
    ) -> Result<bool, Error> {
        let send = |mut stub: Stub, request: Sending| {
            let condition = version.map(|it| Condition::Version(it).into_proto());
            let message = |deadline| RegisterDeleteRequest {
                key: name.clone(),
                condition,
                during_restore,
                deadline,
            };
            let request = request.map(message);
            async move { stub.delete(request).await }
        };
        let call = Call::throttled(self, "coterie.v1.Registers/Delete", Kind::Write, send);
        Ok(call.await?.succeeded || version.is_none())
    }

    async fn load_many(
        &self,
        message: &(dyn Fn() -> RegisterGroupLoadRequest + Sync),
    ) -> Result<RegisterGroupLoadResponse, Error> {
        let send = |mut stub: GroupStub, request: Sending| {
            let request =
                request.map(|deadline| RegisterGroupLoadRequest { deadline, ..message() });
            async move { stub.load_many(request).await }
        };
        let call = Call::on_group(self, "coterie.v1.RegisterGroups/LoadMany", Kind::Load);
        let names_expiry = message().registers.iter().any(|it| it.expires_ms != 0);
        Ok(call.naming_expiry(names_expiry).run(&send).await?.response)
    }

    /// Stores a value. A failed condition does not prove that no attempt took effect.
    #[doc(hidden)]
    pub async fn load(&self, load: &Load) -> Result<RegisterWriteResponse, Error> {
        let send = |mut stub: Stub, request: Sending| {
            let request =
                request.map(|deadline| RegisterLoadRequest { deadline, ..load.to_proto() });
            async move { stub.load(request).await }
        };
        let call = || async {
            let call = Call::new(self, "coterie.v1.Registers/Load", Kind::Load);
            Ok(call.naming_expiry(load.expires_ms.is_some()).run(&send).await?.response)
        };
        self.persist((1, load.bytes()), |_| true, call).await
    }

    /// Reads a register of any database and type.
    #[doc(hidden)]
    pub async fn dump(&self, database: u8, name: &Bytes) -> Result<RegisterDumpResponse, Error> {
        let send = |mut stub: GroupStub, request: Sending| {
            let message = RegisterDumpRequest { key: name.clone(), database: database.into() };
            async move { stub.dump(request.map(|_| message)).await }
        };
        let call = || Call::on_group(self, "coterie.v1.RegisterGroups/Dump", Kind::Read).run(&send);
        Ok(self.persist((1, name.len()), |_| true, call).await?.response)
    }

    /// A node's `limits.value_bytes`.
    #[doc(hidden)]
    pub async fn value_bytes_max(&self) -> Result<usize, Error> {
        let send = |mut stub: Stub, request: Sending| async move {
            stub.limits(request.map(|_| RegisterLimitsRequest {})).await
        };
        let call = || Call::new(self, "coterie.v1.Registers/Limits", Kind::Read).run(&send);
        let limits = self.persist((0, 0), |_| true, call).await?.response;
        Ok(limits.value_bytes.try_into().unwrap_or(usize::MAX))
    }

    /// Makes a call for so many keys and bytes, and repeats it if the client has a throttle.
    async fn persist<R, Called>(
        &self,
        size: (usize, usize),
        outlasts: Outlasts,
        call: impl Fn() -> Called,
    ) -> Result<R, Error>
    where
        Called: Future<Output = Result<R, Error>>,
    {
        let Some(throttle) = &self.client.throttle else { return call().await };
        throttle.persist(size, outlasts, || call().map_err(Error::repeatable)).await
    }
}
