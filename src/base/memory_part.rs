//! What the caches and queues of a node hold.

/// A cache or a queue, by its own count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPart {
    pub name: &'static str,
    pub bytes: u64,
    pub limit: u64,
}

impl MemoryPart {
    pub fn new(name: &'static str, bytes: impl TryInto<u64>, limit: impl TryInto<u64>) -> Self {
        let (bytes, limit) = (bytes.try_into(), limit.try_into());
        Self { name, bytes: bytes.unwrap_or(u64::MAX), limit: limit.unwrap_or(u64::MAX) }
    }
}
