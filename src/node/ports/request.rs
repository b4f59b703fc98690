//! Validates the fields of gRPC requests, and parses their timeout and trace headers.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName};
use bytes::Bytes;
use coterie_base::register_item::InvalidName;
use coterie_base::{KEY_BYTES_MAX, Key, RequestId, TraceContext, Wall, item, register_item};
use coterie_proto as proto;
use coterie_proto::register_condition::{Counter, Kind};
use coterie_protocol::model::Consistency;
use coterie_protocol::model::register::{Condition, RegisterKey};
use opentelemetry::trace::TraceState;
use tonic::Status;
use tonic::metadata::MetadataMap;
use tonic_types::FieldViolation;

use super::error;
use crate::telemetry::Caller;

// A header is looked up faster by its parsed name than by a string.
static GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
static TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
/// The longest life of a value: 100 years. Beyond it, clocks and sums would have to be doubted.
pub const TTL_MS_MAX: u64 = 100 * 365 * 24 * 3600 * 1000;
/// An earlier expiry, in the first months of 1970, is a time in seconds or a duration. It would erase the value.
const EXPIRES_MS_MIN: u64 = 10_000_000_000;
/// An error lists at most this many fields, and this many characters for each.
const VIOLATIONS_MAX: usize = 8;
const TOLD_CHARS_MAX: usize = 300;
/// The least that a client may leave to a request.
const TIMEOUT_MIN: Duration = Duration::from_millis(1);
/// The part of a client's time that is kept for the answer's way back, and the most of it. A busy
/// machine may take tens of milliseconds to wake up both ends, and a client that stops waiting a
/// moment before the answer learns nothing of who was missing.
const WAY_BACK_PART: u32 = 10;
const WAY_BACK_MAX: Duration = Duration::from_millis(100);

/// Gathers what is wrong with the fields of a request, so that all of it is told at once.
#[derive(Default)]
pub(super) struct Fields {
    violations: Vec<FieldViolation>,
}

impl Fields {
    pub(super) fn key(&mut self, key: Bytes) -> Option<Key> {
        match Key::new(key) {
            Ok(key) => Some(key),
            Err(invalid) => self.refuse("key", invalid.to_string()),
        }
    }

    /// The key of an item. `field` names the sort key, in case that is at fault.
    pub(super) fn item(
        &mut self,
        group: &[u8],
        sort: &[u8],
        field: impl FnOnce() -> String,
    ) -> Option<Key> {
        match item::encode(group, sort) {
            Ok(key) => Some(key),
            Err(error) if item::encode(group, b"").is_err() => {
                self.refuse("group", error.to_string())
            }
            Err(error) => self.refuse(&field(), error.to_string()),
        }
    }

    pub(super) fn register_key(&mut self, database: u32, name: &[u8]) -> Option<RegisterKey> {
        let Some(database) = u8::try_from(database).ok().filter(|it| *it < RegisterKey::DATABASES)
        else {
            return self
                .refuse("database", format!("the maximum is {}", RegisterKey::DATABASES - 1));
        };
        RegisterKey::in_database(database, name).or_else(|| {
            let (most, bytes) = (RegisterKey::NAME_BYTES_MAX, name.len());
            self.refuse(
                "key",
                format!("a register's key is limited to {most} bytes, but this one has {bytes}"),
            )
        })
    }

    /// The register of an item of a register group.
    pub(super) fn register_item(&mut self, group: &[u8], sort: &[u8]) -> Option<RegisterKey> {
        match register_item::encode(group, sort) {
            Ok(name) => self.register_key(0, &name),
            Err(error @ InvalidName::LongSort { .. }) => self.refuse("sort", error.to_string()),
            Err(error) => self.refuse("group", error.to_string()),
        }
    }

    pub(super) fn condition(
        &mut self,
        condition: proto::RegisterCondition,
        bytes_max: usize,
    ) -> Option<Condition> {
        match condition.kind {
            Some(Kind::Exists(exists)) => Some(Condition::Exists(exists)),
            Some(Kind::Version(version)) => Some(Condition::Version(version)),
            Some(Kind::Value(value)) if value.len() <= bytes_max => Some(Condition::Value(value)),
            Some(Kind::Value(_)) => {
                let why = format!("a value is limited to {bytes_max} bytes (limits.value_bytes)");
                self.refuse("condition.value", why)
            }
            Some(Kind::Counter(Counter { at_least: None, at_most: None })) => {
                self.refuse("condition.counter", "set at_least, at_most or both".to_owned())
            }
            Some(Kind::Counter(Counter { at_least, at_most })) => {
                Some(Condition::within(at_least, at_most))
            }
            // It may be a kind that only a later release knows, so the write must not run without it.
            None => {
                self.refuse("condition", "set one of exists, version, value and counter".to_owned())
            }
        }
    }

    /// Parses an element of a list, and puts its position in front of the fields that are refused.
    pub(super) fn in_element<T>(
        &mut self,
        list: &str,
        index: usize,
        parse: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let earlier = self.violations.len();
        let parsed = parse(self);
        for violation in &mut self.violations[earlier..] {
            violation.field = format!("{list}[{index}].{}", violation.field);
        }
        parsed
    }

    pub(super) fn prefix(&mut self, prefix: Bytes) -> Option<Bytes> {
        if prefix.len() <= KEY_BYTES_MAX {
            return Some(prefix);
        }
        let told =
            format!("a key is limited to {KEY_BYTES_MAX} bytes, but this one has {}", prefix.len());
        self.refuse("prefix", told)
    }

    pub(super) fn value(&mut self, value: Bytes, bytes_max: usize) -> Option<Bytes> {
        if value.len() <= bytes_max {
            return Some(value);
        }
        let told = format!(
            "a value is limited to {bytes_max} bytes (limits.value_bytes), but this one has {}",
            value.len()
        );
        self.refuse("value", told)
    }

    pub(super) fn consistency(&mut self, number: i32) -> Option<Consistency> {
        match proto::Consistency::try_from(number) {
            Ok(proto::Consistency::One) => Some(Consistency::One),
            Ok(proto::Consistency::Unspecified | proto::Consistency::Quorum) => {
                Some(Consistency::Quorum)
            }
            Ok(proto::Consistency::All) => Some(Consistency::All),
            Err(_) => {
                let told = format!("{number} is not one of 1 (ONE), 2 (QUORUM), 3 (ALL)");
                self.refuse("consistency", told)
            }
        }
    }

    /// `Some(None)` for a request without an ID.
    #[expect(clippy::option_option, reason = "the outer one tells whether it is valid")]
    pub(super) fn request_id(&mut self, id: &[u8]) -> Option<Option<RequestId>> {
        if id.is_empty() {
            return Some(None);
        }
        if let Ok(id) = <[u8; 16]>::try_from(id) {
            return Some(Some(RequestId(id)));
        }
        let told = format!("a request id must be empty or 16 bytes long, not {}", id.len());
        self.refuse("request_id", told)
    }

    /// `Some(None)` for a value that never expires.
    #[expect(clippy::option_option, reason = "the outer one tells whether it is valid")]
    pub(super) fn ttl(&mut self, ttl_ms: u64) -> Option<Option<u64>> {
        match ttl_ms {
            0 => Some(None),
            1..=TTL_MS_MAX => Some(Some(ttl_ms)),
            _ => {
                let told = format!("the maximum is {TTL_MS_MAX} (100 years); 0 means no expiry");
                self.refuse("ttl_ms", told)
            }
        }
    }

    /// `Some(None)` for a write that names no time of expiry.
    #[expect(clippy::option_option, reason = "the outer one tells whether it is valid")]
    pub(super) fn expiry(&mut self, expires_ms: u64, ttl_ms: u64) -> Option<Option<Wall>> {
        let why = match expires_ms {
            0 => return Some(None),
            _ if ttl_ms != 0 => "it excludes ttl_ms".to_owned(),
            EXPIRES_MS_MIN.. => return Some(Some(Wall(expires_ms))),
            _ => {
                format!("{expires_ms} is in 1970; give Unix milliseconds, or a duration as ttl_ms")
            }
        };
        self.refuse("expires_ms", why)
    }

    /// Records what is wrong with a field, and always returns `None`. The text is shortened, because it travels in
    /// headers and may quote input of any length.
    pub(super) fn refuse<T>(&mut self, field: &str, mut told: String) -> Option<T> {
        if let Some((end, _)) = told.char_indices().nth(TOLD_CHARS_MAX) {
            told.truncate(end);
            told.push('…');
        }
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(FieldViolation::new(field, told));
        }
        None
    }

    pub(super) fn any_refused(&self) -> bool {
        !self.violations.is_empty()
    }

    /// The status to answer with, after a field was refused.
    pub(super) fn into_status(self) -> Status {
        error::invalid(self.violations)
    }
}

/// How long a request may take: what the client says, less the answer's way back, and no more
/// than `longest`.
pub(super) fn timeout(metadata: &MetadataMap, longest: Duration) -> Duration {
    let Some(asked) = client_timeout(metadata.as_ref()) else { return longest };
    let way_back = (asked / WAY_BACK_PART).min(WAY_BACK_MAX);
    asked.saturating_sub(way_back).clamp(TIMEOUT_MIN, longest.max(TIMEOUT_MIN))
}

/// How long the client waits for its call, if it says so.
pub(super) fn client_timeout(headers: &HeaderMap) -> Option<Duration> {
    grpc_timeout(headers.get(&GRPC_TIMEOUT)?.as_bytes())
}

/// Up to eight digits and a unit, as the gRPC protocol has it; none if it is anything else.
fn grpc_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number = digits.iter().fold(0, |sum, digit| sum * 10 + u64::from(digit - b'0'));
    match unit {
        b'H' => Some(Duration::from_secs(number * 3600)),
        b'M' => Some(Duration::from_secs(number * 60)),
        b'S' => Some(Duration::from_secs(number)),
        b'm' => Some(Duration::from_millis(number)),
        b'u' => Some(Duration::from_micros(number)),
        b'n' => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

/// The W3C trace context of a request, if it has a valid one.
pub(super) fn caller(metadata: &MetadataMap) -> Option<Caller> {
    let context = traceparent(metadata.as_ref().get(&TRACEPARENT)?.as_bytes())?;
    Some(Caller { context, state: tracestate(metadata) })
}

/// Joins all `tracestate` headers into one list. An invalid list is dropped, but the trace context stays valid.
fn tracestate(metadata: &MetadataMap) -> TraceState {
    let headers = metadata.get_all("tracestate").iter();
    let parts: Vec<&str> = headers.filter_map(|header| header.to_str().ok()).collect();
    if parts.is_empty() {
        return TraceState::default();
    }
    parts.join(",").parse().unwrap_or_default()
}

/// `version-trace-span-flags` in lower-case hexadecimal. Later versions may have more behind it.
fn traceparent(text: &[u8]) -> Option<TraceContext> {
    let (head, more) = text.split_at_checked(55)?;
    let mut parts = head.split(|&byte| byte == b'-');
    let [version, trace, span, flags] =
        [parts.next()?, parts.next()?, parts.next()?, parts.next()?];
    let lengths = [version.len(), trace.len(), span.len(), flags.len()];
    let version = hex(version)?;
    let tail_fits = more.is_empty() || version > 0 && more[0] == b'-';
    if lengths != [2, 32, 16, 2] || parts.next().is_some() || version == 0xff || !tail_fits {
        return None;
    }
    let (trace, span, flags) = (hex(trace)?, hex(span)?, hex(flags)?);
    let span = u64::try_from(span).ok()?;
    // Only "sampled" and "random" are defined. Nodes use another bit between themselves.
    let flags = u8::try_from(flags).ok()? & 0x03;
    (trace != 0 && span != 0).then_some(TraceContext { trace, span, flags })
}

/// At most 32 digits.
fn hex(digits: &[u8]) -> Option<u128> {
    let digit = |byte: &u8| match byte {
        b'0'..=b'9' => Some(u128::from(byte - b'0')),
        b'a'..=b'f' => Some(u128::from(byte - b'a' + 10)),
        _ => None,
    };
    digits.iter().try_fold(0u128, |sum, byte| Some(sum << 4 | digit(byte)?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_traceparent_is_read_strictly() {
        let good = b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let trace = traceparent(good).unwrap();
        assert_eq!(trace.trace, 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c);
        assert_eq!((trace.span, trace.flags), (0xb7ad_6b71_6920_3331, 1));
        let flagged = b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-ff";
        assert_eq!(traceparent(flagged).unwrap().flags, 3);
        for bad in [
            &b""[..],
            b"00-0AF7651916CD43DD8448EB211C80319C-b7ad6b7169203331-01",
            b"00-00000000000000000000000000000000-b7ad6b7169203331-01",
            b"00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01",
            b"ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-x",
            b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-0",
            b"000-af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        ] {
            assert_eq!(traceparent(bad), None, "{}", String::from_utf8_lossy(bad));
        }
        let later = b"cc-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more";
        assert_eq!(traceparent(later), Some(trace));
    }

    #[test]
    fn a_tracestate_is_one_list_and_garbage_is_none() {
        let of = |headers: &[&str]| {
            let mut metadata = MetadataMap::new();
            let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
            metadata.insert("traceparent", parent.parse().unwrap());
            for header in headers {
                metadata.append("tracestate", header.parse().unwrap());
            }
            caller(&metadata).unwrap().state.header()
        };
        assert_eq!(of(&[]), "");
        assert_eq!(of(&["a=1"]), "a=1");
        assert_eq!(of(&["a=1,b=2", "c=3"]), "a=1,b=2,c=3");
        assert_eq!(of(&["a b c"]), "");
        assert_eq!(caller(&MetadataMap::new()), None);
    }

    #[test]
    fn a_deadline_is_the_clients_less_the_way_back_and_never_beyond_the_limit() {
        let longest = Duration::from_secs(5);
        let of = |text: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert("grpc-timeout", text.parse().unwrap());
            timeout(&metadata, longest)
        };
        assert_eq!(timeout(&MetadataMap::new(), longest), longest);
        assert_eq!(of("1S"), Duration::from_millis(900));
        assert_eq!(of("100m"), Duration::from_millis(90));
        assert_eq!(of("99999999H"), longest);
        assert_eq!(of("1n"), TIMEOUT_MIN);
        for garbage in ["", "5", "S", "123456789S", "-1S", "1.5S", "1x"] {
            assert_eq!(of(garbage), longest, "{garbage}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_headers_never_panic(text: Vec<u8>, digits in "[0-9a-f-]{50,60}") {
            let _ = grpc_timeout(&text);
            let _ = traceparent(&text);
            let _ = traceparent(digits.as_bytes());
        }
    }
}
