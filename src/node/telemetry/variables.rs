//! Reads the standard `OTEL_` environment variables.
//!
//! An empty variable counts as unset. An invalid one is ignored with a warning, because platforms
//! often set these variables for every process. Warnings name the variable but never its value.
//!
//! Source: <https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/>.

use std::collections::BTreeMap;
use std::time::Duration;

use coterie_base::{InsertAll as _, SmallSet};
use tonic::codec::CompressionEncoding;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue, MetadataMap};
use tonic::transport::Uri;

use crate::config::otel::{self, Sampler};

/// How long one export may take, unless a variable sets the limit.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// Stands in for a timeout of 0, which means no limit.
const TIMEOUT_MAX: Duration = Duration::from_hours(24);
const SPAN_DELAY_DEFAULT: Duration = Duration::from_secs(5);
/// The SDK's batch processor reads these itself, and ignores invalid values silently.
const BATCH_VARIABLES: [&str; 2] = ["OTEL_BSP_MAX_QUEUE_SIZE", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE"];
const MILLISECONDS: &str = "expected a number of milliseconds";

/// A kind of data that is exported.
#[derive(Clone, Copy, Debug)]
pub(super) enum Signal {
    Traces,
    Metrics,
}

/// The variables, and the warnings about those that were read. It has no `Debug`, because headers
/// hold credentials.
pub(super) struct Variables {
    values: BTreeMap<String, String>,
    pub(super) warnings: SmallSet<String>,
}

impl Signal {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Traces => "traces",
            Self::Metrics => "metrics",
        }
    }
}

impl Variables {
    pub(super) fn of_process() -> Self {
        let text = |part: std::ffi::OsString| part.to_string_lossy().into_owned();
        Self::new(std::env::vars_os().map(|(name, value)| (text(name), text(value))))
    }

    pub(super) fn new(all: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> Self {
        let values = all
            .into_iter()
            .map(|(name, value)| (name.as_ref().to_owned(), value.as_ref().trim().to_owned()))
            .filter(|(name, value)| name.starts_with("OTEL_") && !value.is_empty());
        Self { values: values.insert_all(), warnings: SmallSet::new() }
    }

    /// Whether the signal is exported if it has an endpoint.
    pub(super) fn is_enabled(&mut self, signal: Signal) -> bool {
        let disabled = self.parse("OTEL_SDK_DISABLED", "expected true or false", boolean);
        let name = format!("OTEL_{}_EXPORTER", signal.name().to_ascii_uppercase());
        let enabled = self.parse(&name, "only otlp and none are supported", |list| {
            let has = |name| list.split(',').any(|it| it.trim().eq_ignore_ascii_case(name));
            (has("otlp") || has("none")).then(|| has("otlp"))
        });
        disabled != Some(true) && enabled != Some(false)
    }

    /// An endpoint without a scheme uses TLS unless `OTEL_EXPORTER_OTLP_INSECURE` is true. An
    /// invalid endpoint of the signal does not fall back to the general one, which would then
    /// receive the signal's credentials.
    pub(super) fn endpoint(&mut self, signal: Signal) -> Option<Uri> {
        let insecure = self.option(signal, "INSECURE", "expected true or false", boolean);
        let scheme = if insecure == Some(true) { "http" } else { "https" };
        let name = self.first_set(signal, "ENDPOINT")?;
        self.parse(&name, "expected a URL such as http://127.0.0.1:4317", |text| {
            let url = if text.contains("://") { text.into() } else { format!("{scheme}://{text}") };
            let uri: Uri = url.parse().ok()?;
            let has_host = uri.host().is_some_and(|host| !host.is_empty());
            (has_host && matches!(uri.scheme_str(), Some("http" | "https"))).then_some(uri)
        })
    }

    pub(super) fn check_protocol(&mut self, signal: Signal) {
        let why = "only grpc is supported, so the endpoint must accept gRPC (usually port 4317)";
        self.option(signal, "PROTOCOL", why, |it| it.eq_ignore_ascii_case("grpc").then_some(()));
    }

    pub(super) fn compression(&mut self, signal: Signal) -> Option<CompressionEncoding> {
        // The outer `None` is an invalid value, and the inner one turns compression off.
        let parse = |text: &str| match text.to_ascii_lowercase().as_str() {
            "gzip" => Some(Some(CompressionEncoding::Gzip)),
            "none" => Some(None),
            _ => None,
        };
        self.option(signal, "COMPRESSION", "only gzip and none are supported", parse).flatten()
    }

    /// The shorter of the exporter's timeout and the signal's export timeout.
    pub(super) fn timeout(&mut self, signal: Signal) -> Duration {
        let parse = |text: &str| match text.parse::<u32>().ok()? {
            0 => Some(TIMEOUT_MAX),
            millis => Some(Duration::from_millis(millis.into())),
        };
        let export = match signal {
            Signal::Traces => "OTEL_BSP_EXPORT_TIMEOUT",
            Signal::Metrics => "OTEL_METRIC_EXPORT_TIMEOUT",
        };
        let exporter = self.option(signal, "TIMEOUT", MILLISECONDS, parse);
        let limits = exporter.into_iter().chain(self.parse(export, MILLISECONDS, parse));
        limits.min().unwrap_or(TIMEOUT_DEFAULT)
    }

    /// The signal's own headers replace the general ones.
    pub(super) fn headers(&mut self, signal: Signal) -> MetadataMap {
        let mut headers = MetadataMap::new();
        let Some(name) = self.first_set(signal, "HEADERS") else { return headers };
        let pairs = self.pairs(&name, |name, value| {
            let name = AsciiMetadataKey::from_bytes(name.as_bytes()).ok()?;
            Some((name, AsciiMetadataValue::try_from(value).ok()?))
        });
        for (name, mut value) in pairs {
            value.set_sensitive(true);
            headers.append(name, value);
        }
        headers
    }

    /// The value of `OTEL_EXPORTER_OTLP_<option>`, or of its variant for the signal.
    pub(super) fn text(&self, signal: Signal, option: &str) -> Option<String> {
        option_names(signal, option).iter().find_map(|name| self.values.get(name).cloned())
    }

    /// Resource attributes. `OTEL_SERVICE_NAME` overrides a `service.name` among them.
    pub(super) fn resource(&mut self) -> BTreeMap<String, String> {
        let pairs = self.pairs("OTEL_RESOURCE_ATTRIBUTES", |name, value| {
            Some((name.to_owned(), String::from_utf8(value).ok()?))
        });
        let service = self.values.get("OTEL_SERVICE_NAME").cloned();
        pairs.into_iter().chain(service.map(|name| ("service.name".to_owned(), name))).collect()
    }

    /// Whether the sampler disregards the sampling decisions of callers. `ratio` is the setting in
    /// effect: if it is not the sampler's, an explicit setting has overridden the sampler.
    pub(super) fn sampler_ignores_callers(&mut self, ratio: f64) -> bool {
        let why = "expected always_on, always_off or traceidratio, optionally after parentbased_";
        let Some(sampler) = self.parse(otel::SAMPLER, why, Sampler::parse) else { return false };
        let own = sampler.ratio_with(self.values.get(otel::SAMPLER_ARG).map(String::as_str));
        if own.is_none() {
            self.ignore(otel::SAMPLER_ARG, "expected a number from 0 to 1");
        }
        !sampler.is_parent_based && own == Some(ratio)
    }

    /// The time between span exports. With zero, the SDK's thread would spin.
    pub(super) fn span_delay(&mut self) -> Duration {
        let parse = |text: &str| text.parse::<u32>().ok().filter(|millis| *millis > 0);
        let why = "expected a positive number of milliseconds";
        let millis = self.parse("OTEL_BSP_SCHEDULE_DELAY", why, parse);
        millis.map_or(SPAN_DELAY_DEFAULT, |millis| Duration::from_millis(millis.into()))
    }

    /// Warns about the invalid variables of a signal that are read elsewhere.
    pub(super) fn check_schedule(&mut self, signal: Signal) {
        match signal {
            Signal::Traces => BATCH_VARIABLES.iter().for_each(|name| {
                self.parse(name, "expected a whole number", |text| text.parse::<u64>().ok());
            }),
            Signal::Metrics => {
                let why = "expected a positive number of milliseconds";
                self.parse(otel::EXPORT_INTERVAL, why, otel::export_interval);
            }
        }
    }

    pub(super) fn ignore(&mut self, what: &str, why: &str) {
        self.warnings.insert(format!("ignoring {what}: {why}"));
    }

    fn first_set(&self, signal: Signal, option: &str) -> Option<String> {
        option_names(signal, option).into_iter().find(|name| self.values.contains_key(name))
    }

    fn option<T>(
        &mut self,
        signal: Signal,
        option: &str,
        why: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        option_names(signal, option).iter().find_map(|name| self.parse(name, why, &parse))
    }

    fn parse<T>(&mut self, name: &str, why: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let parsed = parse(self.values.get(name)?);
        if parsed.is_none() {
            self.ignore(name, why);
        }
        parsed
    }

    /// Parses `name=value,name=value` with percent-encoded values, and skips invalid entries.
    fn pairs<T>(&mut self, name: &str, parse: impl Fn(&str, Vec<u8>) -> Option<T>) -> Vec<T> {
        let text = self.values.get(name).cloned().unwrap_or_default();
        let mut pairs = Vec::new();
        for (at, entry) in text.split(',').enumerate().filter(|(_, it)| !it.trim().is_empty()) {
            let pair = entry.split_once('=').filter(|(key, _)| !key.trim().is_empty());
            match pair.and_then(|(key, value)| parse(key.trim(), percent_decoded(value.trim()))) {
                Some(pair) => pairs.push(pair),
                None => self.ignore(&format!("entry {} of {name}", at + 1), "expected name=value"),
            }
        }
        pairs
    }
}

/// The variable for one signal, and then the general one.
fn option_names(signal: Signal, option: &str) -> [String; 2] {
    let signal = signal.name().to_ascii_uppercase();
    [format!("OTEL_EXPORTER_OTLP_{signal}_{option}"), format!("OTEL_EXPORTER_OTLP_{option}")]
}

fn boolean(text: &str) -> Option<bool> {
    text.to_ascii_lowercase().parse().ok()
}

fn percent_decoded(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let escape = part.split_at_checked(2);
        let escape = escape.and_then(|(hex, rest)| Some((u8::from_str_radix(hex, 16).ok()?, rest)));
        let (byte, rest) = escape.unwrap_or((b'%', part));
        bytes.push(byte);
        bytes.extend_from_slice(rest.as_bytes());
    }
    bytes
}

/// A node's resource attributes, with those from the environment. The environment can replace
/// `service.name`, but not the attributes that identify the node.
pub(super) fn with_variables(
    own: &[(&'static str, String)],
    variables: &BTreeMap<String, String>,
) -> Vec<(String, String)> {
    let mut others = variables.clone();
    let own = own.iter().map(|(name, value)| {
        let replaced = others.remove(*name).filter(|_| *name == "service.name");
        ((*name).to_owned(), replaced.unwrap_or_else(|| value.clone()))
    });
    let mut all: Vec<_> = own.collect();
    all.extend(others);
    all
}

#[cfg(test)]
mod tests {
    use super::Signal::{Metrics, Traces};
    use super::*;

    #[test]
    fn headers_are_decoded_and_appear_in_no_message() {
        let text = "Authorization=Basic%20c2VjcmV0==, c2VjcmV0, share = 5%";
        let mut variables = Variables::new([("OTEL_EXPORTER_OTLP_HEADERS", text)]);
        let headers = variables.headers(Metrics);
        assert_eq!(headers.get("authorization").unwrap(), "Basic c2VjcmV0==");
        assert_eq!((headers.len(), headers.get("share").unwrap().as_bytes()), (2, &b"5%"[..]));
        assert!(!format!("{headers:?}").contains("c2VjcmV0"));
        let warning = "ignoring entry 2 of OTEL_EXPORTER_OTLP_HEADERS: expected name=value";
        assert_eq!(Vec::from_iter(variables.warnings), [warning]);
    }

    #[test]
    fn a_signals_own_variable_wins() {
        let mut variables = Variables::new([
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "general:4317"),
            ("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", "ftp://own"),
            ("OTEL_EXPORTER_OTLP_TRACES_INSECURE", "TRUE"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
            ("OTEL_EXPORTER_OTLP_METRICS_COMPRESSION", "none"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "9000"),
            ("OTEL_EXPORTER_OTLP_METRICS_TIMEOUT", "8000"),
            ("OTEL_BSP_EXPORT_TIMEOUT", "700"),
        ]);
        assert_eq!(variables.endpoint(Traces).unwrap(), "http://general:4317/");
        assert_eq!(variables.endpoint(Metrics), None);
        assert_eq!(variables.compression(Traces), Some(CompressionEncoding::Gzip));
        assert_eq!(variables.compression(Metrics), None);
        assert_eq!([Traces, Metrics].map(|it| variables.timeout(it).as_millis()), [700, 8000]);
        assert_eq!(variables.warnings.len(), 1);
    }

    #[test]
    fn an_endpoint_without_a_scheme_uses_tls() {
        let mut variables = Variables::new([("OTEL_EXPORTER_OTLP_ENDPOINT", "general:4317")]);
        assert_eq!(variables.endpoint(Metrics).unwrap(), "https://general:4317/");
    }

    #[test]
    fn the_span_delay_is_never_zero() {
        let delay = |text| Variables::new([("OTEL_BSP_SCHEDULE_DELAY", text)]).span_delay();
        assert_eq!(["20", "0"].map(delay), [Duration::from_millis(20), SPAN_DELAY_DEFAULT]);
    }

    #[test]
    fn each_signal_can_be_switched_off() {
        for (variable, enabled) in [
            (("OTEL_SDK_DISABLED", "True"), [false, false]),
            (("OTEL_SDK_DISABLED", "1"), [true, true]),
            (("OTEL_TRACES_EXPORTER", "none"), [false, true]),
            (("OTEL_METRICS_EXPORTER", "none"), [true, false]),
            (("OTEL_METRICS_EXPORTER", "console, otlp"), [true, true]),
        ] {
            let mut variables = Variables::new([variable]);
            assert_eq!([Traces, Metrics].map(|it| variables.is_enabled(it)), enabled);
        }
    }

    #[test]
    fn only_a_sampler_that_is_in_effect_and_not_parent_based_ignores_callers() {
        let ignores =
            |name, ratio| Variables::new([(otel::SAMPLER, name)]).sampler_ignores_callers(ratio);
        assert!(ignores("always_off", 0.0));
        assert!(!ignores("parentbased_always_off", 0.0));
        assert!(!ignores("always_off", 0.5));
    }
}
