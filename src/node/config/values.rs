//! The types of settings: each is parsed once, and cannot be wrong afterwards.

use std::fmt::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use coterie_base::{NAME_BYTES_MAX, NodeId, NodeName};
use coterie_client::security::{Mode, node_server_name};
use coterie_protocol::ring::zones::MinZones;
use coterie_protocol::wire::FeatureLevel;
use coterie_store::Durability;

use super::units;

/// A value as a layer gives it. The environment and flags give only text.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Raw {
    Text(String),
    Integer(i64),
    Float(f64),
    Bool(bool),
    List(Vec<Raw>),
    /// Something that no setting takes, such as a date.
    Other(String),
}

/// A type of setting.
pub(super) trait Parse: Sized {
    /// Reads a value; none if it is not one.
    fn parse(raw: &Raw) -> Option<Self>;
    /// What is allowed, to end a sentence that begins with "expected".
    const ALLOWED: &'static str;
}

/// A host, by name or address, and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    host: String,
    port: u16,
}

/// A number of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Size(pub u64);

/// A size, or none if it follows from the memory that is available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AutoSize(pub Option<u64>);

/// A number of zones, or none if it follows from the placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AutoZones(pub Option<MinZones>);

/// How an [`AutoSize`] or [`AutoZones`] without a value is written.
pub(super) const AUTO: &str = "auto";

/// A fraction from 0 to 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Ratio(pub f64);

/// A filter of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Filter(pub String);

/// An address of HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Url(pub String);

/// A plain text without control characters, as long as a name may be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Label(pub String);

/// A DNS domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Domain(pub String);

/// A host name or an IP address, without a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host(pub String);

/// A feature level, or none for the newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LevelLimit(pub Option<u16>);

/// The delay before a cluster removes a member that is down. Zero means never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HealAfter(pub Duration);

/// Failure detection takes about this long, so a shorter delay would have no effect.
const HEAL_AFTER_MIN: Duration = Duration::from_secs(5);
/// The longest delay or hold. A longer one is probably a mistake, and healing can be turned off.
pub const HEALING_TIME_MAX: Duration = Duration::from_hours(365 * 24);

/// The units in which sizes are written, smallest first.
const SIZES: [(&str, u64); 4] =
    [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];

impl Raw {
    fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text.trim()),
            Self::Integer(_) | Self::Float(_) | Self::Bool(_) | Self::List(_) | Self::Other(_) => {
                None
            }
        }
    }

    /// Whether its text, or that of an item, satisfies `test`.
    pub(super) fn any_text(&self, test: fn(&str) -> bool) -> bool {
        match self {
            Self::List(items) => items.iter().any(|item| item.any_text(test)),
            other => other.text().is_some_and(test),
        }
    }

    /// A copy in which `change` has replaced its text, or that of each item.
    pub(super) fn map_text(&self, change: fn(&str) -> String) -> Self {
        match self {
            Self::Text(text) => Self::Text(change(text)),
            Self::List(items) => {
                Self::List(items.iter().map(|item| item.map_text(change)).collect())
            }
            Self::Integer(_) | Self::Float(_) | Self::Bool(_) | Self::Other(_) => self.clone(),
        }
    }

    /// The text of a value that is one of a few words, in lower case.
    fn keyword(&self) -> Option<String> {
        self.text().map(str::to_ascii_lowercase)
    }
}

/// As it would be written in a file.
impl fmt::Display for Raw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(&quoted(text)),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Float(number) => write!(f, "{number}"),
            Self::Bool(flag) => write!(f, "{flag}"),
            Self::List(items) => {
                let items: Vec<String> = items.iter().map(ToString::to_string).collect();
                write!(f, "[{}]", items.join(", "))
            }
            Self::Other(text) => f.write_str(text),
        }
    }
}

/// A text as TOML writes it.
pub(super) fn quoted(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            c if c.is_control() => {
                let _ = write!(out, "\\u{:04X}", u32::from(c));
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

pub(super) fn list(items: &[impl ToString]) -> String {
    let items: Vec<String> = items.iter().map(|item| quoted(&item.to_string())).collect();
    format!("[{}]", items.join(", "))
}

/// A number of bytes in its largest whole unit.
pub(super) fn size_text(bytes: u64) -> String {
    let unit = SIZES.iter().rev().find(|(_, unit)| bytes > 0 && bytes.is_multiple_of(*unit));
    unit.map_or_else(|| format!("{bytes}B"), |(name, unit)| format!("{}{name}", bytes / unit))
}

/// A duration in its largest unit up to seconds.
pub(super) fn duration_text(duration: Duration) -> String {
    let micros = duration.as_micros();
    match micros {
        _ if micros.is_multiple_of(1_000_000) => format!("{}s", micros / 1_000_000),
        _ if micros.is_multiple_of(1000) => format!("{}ms", micros / 1000),
        _ => format!("{micros}us"),
    }
}

impl Parse for Size {
    const ALLOWED: &'static str = "a size such as 4096, \"64KiB\", \"512MB\" or \"1.5GiB\"";
    fn parse(raw: &Raw) -> Option<Self> {
        if let Raw::Integer(bytes) = raw {
            return u64::try_from(*bytes).ok().map(Self);
        }
        units::size(raw.text()?).map(Self)
    }
}

impl Parse for Duration {
    const ALLOWED: &'static str =
        "a duration such as \"250ms\", \"5s\", \"10m\", \"1h30m\" or \"7d\"";
    fn parse(raw: &Raw) -> Option<Self> {
        if *raw == Raw::Integer(0) {
            return Some(Self::ZERO);
        }
        // Nodes count microseconds. Rounding down could yield zero, which disables some settings.
        let micros = units::duration(raw.text()?)?.as_nanos().div_ceil(1000);
        micros.try_into().ok().map(Self::from_micros)
    }
}

impl Parse for u64 {
    const ALLOWED: &'static str = "a non-negative integer";
    fn parse(raw: &Raw) -> Option<Self> {
        match raw {
            Raw::Integer(number) => (*number).try_into().ok(),
            other => other.text()?.parse().ok(),
        }
    }
}

impl Parse for AutoSize {
    const ALLOWED: &'static str = "a size such as \"512MiB\" or \"1.5GB\", or \"auto\"";
    fn parse(raw: &Raw) -> Option<Self> {
        if raw.keyword().as_deref() == Some(AUTO) {
            return Some(Self(None));
        }
        Some(Self(Some(Size::parse(raw)?.0)))
    }
}

impl Parse for AutoZones {
    const ALLOWED: &'static str = "1, 2 or \"auto\"";
    fn parse(raw: &Raw) -> Option<Self> {
        match u64::parse(raw) {
            Some(1) => Some(Self(Some(MinZones::One))),
            Some(2) => Some(Self(Some(MinZones::Two))),
            _ => (raw.keyword().as_deref() == Some(AUTO)).then_some(Self(None)),
        }
    }
}

impl Parse for LevelLimit {
    const ALLOWED: &'static str = "\"newest\", or a feature level from 8. This build cannot hold a \
        cluster at a lower level: remove the setting, and follow docs/upgrades.md";
    fn parse(raw: &Raw) -> Option<Self> {
        if raw.keyword().as_deref() == Some("newest") {
            return Some(Self(None));
        }
        let level = u16::try_from(u64::parse(raw)?).ok()?;
        (FeatureLevel(level) >= FeatureLevel::OLDEST).then_some(Self(Some(level)))
    }
}

impl Parse for HealAfter {
    const ALLOWED: &'static str = "\"off\", or a duration from 5s to 365d such as \"30m\"";
    fn parse(raw: &Raw) -> Option<Self> {
        if raw.keyword().as_deref() == Some("off") {
            return Some(Self(Duration::ZERO));
        }
        Duration::parse(raw).filter(|delay| is_heal_after(*delay)).map(Self)
    }
}

/// Whether a cluster accepts this delay before it heals. Zero turns healing off.
pub fn is_heal_after(delay: Duration) -> bool {
    delay.is_zero() || (HEAL_AFTER_MIN..=HEALING_TIME_MAX).contains(&delay)
}

impl Parse for bool {
    const ALLOWED: &'static str = "true or false";
    fn parse(raw: &Raw) -> Option<Self> {
        match raw {
            Raw::Bool(flag) => Some(*flag),
            other => other.keyword()?.parse().ok(),
        }
    }
}

impl Parse for Ratio {
    const ALLOWED: &'static str = "a number from 0 to 1";
    fn parse(raw: &Raw) -> Option<Self> {
        #[expect(clippy::cast_precision_loss, reason = "only 0 and 1 pass")]
        let ratio = match raw {
            Raw::Float(ratio) => *ratio,
            Raw::Integer(ratio) => *ratio as f64,
            other => other.text()?.parse().ok()?,
        };
        (0.0..=1.0).contains(&ratio).then_some(Self(ratio))
    }
}

impl Parse for NodeName {
    const ALLOWED: &'static str = "1 to 63 characters of a-z, 0-9, '-', '_' and '.'";
    fn parse(raw: &Raw) -> Option<Self> {
        Self::new(raw.text()?).ok()
    }
}

impl Parse for NodeId {
    const ALLOWED: &'static str =
        "node IDs of 32 hexadecimal digits, as `coterie status` shows them";
    fn parse(raw: &Raw) -> Option<Self> {
        raw.text()?.parse().ok()
    }
}

impl Parse for Label {
    const ALLOWED: &'static str = "up to 63 bytes of text without control characters";
    fn parse(raw: &Raw) -> Option<Self> {
        let text = raw.text()?;
        let plain = text.len() <= NAME_BYTES_MAX && !text.contains(char::is_control);
        plain.then(|| Self(text.to_owned()))
    }
}

impl Parse for PathBuf {
    const ALLOWED: &'static str = "the path of a directory or file";
    fn parse(raw: &Raw) -> Option<Self> {
        let Raw::Text(text) = raw else { return None };
        (!text.trim().is_empty() && !text.contains('\0')).then(|| text.into())
    }
}

impl Parse for SocketAddr {
    const ALLOWED: &'static str =
        "an IP address and a port from 1 to 65535, such as \"127.0.0.1:7400\" or \"[::1]:7400\"";
    fn parse(raw: &Raw) -> Option<Self> {
        let address: Self = raw.text()?.parse().ok()?;
        (address.port() != 0).then_some(address)
    }
}

impl Parse for HostPort {
    const ALLOWED: &'static str =
        "a host and a port from 1 to 65535, such as \"node-0.example.org:7400\"";
    fn parse(raw: &Raw) -> Option<Self> {
        let text = raw.text()?;
        if let Some(address) = SocketAddr::parse(raw) {
            return Some(address.into());
        }
        let (host, port) = text.rsplit_once(':')?;
        let port: u16 = port.parse().ok()?;
        let plain = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
        let is_host = (1..=253).contains(&host.len()) && host.bytes().all(plain);
        // A host of digits and dots alone is an address that SocketAddr has refused.
        let is_address = host.bytes().all(|b| b.is_ascii_digit() || b == b'.');
        (is_host && !is_address && port != 0).then(|| Self { host: host.to_owned(), port })
    }
}

impl Parse for Host {
    const ALLOWED: &'static str =
        "host names or IP addresses without a port, such as \"db.example.org\"";
    fn parse(raw: &Raw) -> Option<Self> {
        let text = raw.text()?;
        let is_host =
            text.parse::<IpAddr>().is_ok() || HostPort::new(&format!("{text}:1")).is_some();
        is_host.then(|| Self(text.to_owned()))
    }
}

/// Where to look for other nodes: their internal addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seed {
    /// One node.
    Host(HostPort),
    /// Every address that a name has, each with this port.
    Dns(HostPort),
}

impl Parse for Seed {
    const ALLOWED: &'static str = "\"host:port\" or \"dns:///name:port\"";
    fn parse(raw: &Raw) -> Option<Self> {
        match raw.text()?.strip_prefix("dns:///") {
            Some(name) => HostPort::new(name).map(Self::Dns),
            None => HostPort::new(raw.text()?).map(Self::Host),
        }
    }
}

impl Parse for Durability {
    const ALLOWED: &'static str = "\"fsync\" or \"buffered\"";
    fn parse(raw: &Raw) -> Option<Self> {
        let name = raw.keyword()?;
        [Self::Fsync, Self::Buffered].into_iter().find(|it| it.name() == name)
    }
}

impl Parse for Mode {
    const ALLOWED: &'static str = "\"off\", \"permissive\" or \"enforced\"";
    fn parse(raw: &Raw) -> Option<Self> {
        let keyword = raw.keyword()?;
        [Self::Off, Self::Permissive, Self::Enforced].into_iter().find(|it| it.name() == keyword)
    }
}

impl Parse for Domain {
    const ALLOWED: &'static str = "a DNS domain such as \"node.coterie\"";
    fn parse(raw: &Raw) -> Option<Self> {
        let domain = raw.keyword()?;
        let is_valid = !domain.is_empty() && !domain.ends_with('.');
        (is_valid && node_server_name("node", &domain).is_ok()).then_some(Self(domain))
    }
}

/// For whom the log is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// People.
    Text,
    /// Programs.
    Json,
}

impl Parse for LogFormat {
    const ALLOWED: &'static str = "\"text\" or \"json\"";
    fn parse(raw: &Raw) -> Option<Self> {
        match raw.keyword()?.as_str() {
            "text" => Some(Self::Text),
            "json" => Some(Self::Json),
            _ => None,
        }
    }
}

impl Parse for Filter {
    const ALLOWED: &'static str =
        "error, warn, info, debug or trace, optionally per module: \"info,coterie::gossip=debug\"";
    fn parse(raw: &Raw) -> Option<Self> {
        let text = raw.text()?;
        let sound = tracing_subscriber::EnvFilter::try_new(text).is_ok();
        // A mistyped level would pass for the name of a module, and silence everything.
        let is_known = |part: &str| {
            let levels = ["off", "error", "warn", "info", "debug", "trace"];
            let is_level = levels.iter().any(|level| level.eq_ignore_ascii_case(part.trim()));
            part.contains('=') || part.contains("::") || is_level
        };
        (sound && text.split(',').all(is_known)).then(|| Self(text.to_owned()))
    }
}

impl Parse for Url {
    const ALLOWED: &'static str = "an address such as \"http://127.0.0.1:4317\"";
    fn parse(raw: &Raw) -> Option<Self> {
        let text = raw.text()?;
        let uri: axum::http::Uri = text.parse().ok()?;
        let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
        (is_http && uri.host().is_some()).then(|| Self(text.to_owned()))
    }
}

/// Empty text is none.
impl<T: Parse> Parse for Option<T> {
    const ALLOWED: &'static str = T::ALLOWED;
    fn parse(raw: &Raw) -> Option<Self> {
        if raw.text() == Some("") { Some(None) } else { T::parse(raw).map(Some) }
    }
}

/// A list, or text with commas between the items.
impl<T: Parse> Parse for Vec<T> {
    const ALLOWED: &'static str = T::ALLOWED;
    fn parse(raw: &Raw) -> Option<Self> {
        if let Raw::List(items) = raw {
            return items.iter().map(T::parse).collect();
        }
        let items = raw.text()?.split(',').map(str::trim).filter(|item| !item.is_empty());
        items.map(|item| T::parse(&Raw::Text(item.to_owned()))).collect()
    }
}

impl HostPort {
    /// Reads `host:port`; none if it is not that.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        Self::parse(&Raw::Text(text.to_owned()))
    }

    /// The name or address, without the brackets of IPv6.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        Self { host: address.ip().to_string(), port: address.port() }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            return write!(f, "[{}]:{}", self.host, self.port);
        }
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(host) => write!(f, "{host}"),
            Self::Dns(name) => write!(f, "dns:///{name}"),
        }
    }
}
