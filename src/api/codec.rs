//! The gRPC codec, which the server shares with the client.

pub use crate::codec::{FewFields, SmallBuffers};
