//! The standard OpenTelemetry variables that have an equivalent setting.
//!
//! They replace the built-in defaults, so every other layer overrides them. An invalid value is
//! ignored here, and `telemetry` logs a warning about it.

use std::time::Duration;

use super::values::Raw;

pub(crate) const SAMPLER: &str = "OTEL_TRACES_SAMPLER";
pub(crate) const SAMPLER_ARG: &str = "OTEL_TRACES_SAMPLER_ARG";
pub(crate) const EXPORT_INTERVAL: &str = "OTEL_METRIC_EXPORT_INTERVAL";

/// The least time between two exports of metrics: nobody looks at them more often.
pub(super) const METRICS_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The most time between two exports of metrics.
pub(super) const METRICS_INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// The sampler that [`SAMPLER`] names.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Sampler {
    /// The fraction of requests to trace. `None` if [`SAMPLER_ARG`] gives it.
    pub(crate) ratio: Option<f64>,
    /// Whether a caller's sampling decision overrides the ratio.
    pub(crate) is_parent_based: bool,
}

impl Sampler {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let name = name.to_ascii_lowercase();
        let root = name.strip_prefix("parentbased_");
        let ratio = match root.unwrap_or(&name) {
            "always_on" => Some(1.0),
            "always_off" => Some(0.0),
            "traceidratio" => None,
            _ => return None,
        };
        Some(Self { ratio, is_parent_based: root.is_some() })
    }

    /// The fraction of requests to trace. The standard's default argument is 1. An invalid argument
    /// gives `None` instead, so that a typing mistake does not trace every request.
    pub(crate) fn ratio_with(self, argument: Option<&str>) -> Option<f64> {
        let parse = |text: &str| text.parse().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
        self.ratio.or_else(|| argument.map_or(Some(1.0), parse))
    }
}

/// Parses [`EXPORT_INTERVAL`], and limits it to the range of the setting.
pub(crate) fn export_interval(millis: &str) -> Option<Duration> {
    let millis = millis.parse().ok().filter(|millis| *millis > 0)?;
    Some(Duration::from_millis(millis).clamp(METRICS_INTERVAL_MIN, METRICS_INTERVAL_MAX))
}

/// The settings that `environment` gives: the key, the value and the variable of each.
pub(super) fn settings(
    environment: &[(String, String)],
) -> impl Iterator<Item = (&'static str, Raw, &'static str)> {
    let read = |name: &str| {
        let found = environment.iter().find(|variable| variable.0 == name);
        found.map(|variable| variable.1.trim()).filter(|value| !value.is_empty())
    };
    let sampler = read(SAMPLER).and_then(Sampler::parse);
    let ratio = sampler.and_then(|sampler| sampler.ratio_with(read(SAMPLER_ARG)));
    let ratio = ratio.map(|ratio| ("telemetry.sample_ratio", Raw::Float(ratio), SAMPLER));
    let interval = read(EXPORT_INTERVAL).and_then(export_interval).map(|every| {
        let text = Raw::Text(format!("{}ms", every.as_millis()));
        ("telemetry.metrics_interval", text, EXPORT_INTERVAL)
    });
    ratio.into_iter().chain(interval)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    /// The sample ratio, and the metrics interval in milliseconds.
    fn load(variables: &[(&str, &str)], file: &str) -> (f64, u128) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        let base = "[node]\nname = \"a-0\"\ndata = \"d\"\n[cluster]\nname = \"c\"\n\
                    [bootstrap]\nexpect = 1\n[replication]\nreplicas = 1\n[telemetry]\n";
        std::fs::write(&path, format!("{base}{file}")).unwrap();
        let variables = variables.iter().map(|&(name, value)| (name.into(), value.into()));
        let telemetry = Config::load(&[path], variables, &[]).unwrap().telemetry;
        (telemetry.sample_ratio, telemetry.metrics_interval.unwrap().as_millis())
    }

    #[test]
    fn standard_variables_replace_defaults_but_not_explicit_settings() {
        let set = [
            (SAMPLER, "parentbased_traceidratio"),
            (SAMPLER_ARG, "0.25"),
            (EXPORT_INTERVAL, "2500"),
        ];
        assert_eq!(load(&set, ""), (0.25, 2500));
        assert_eq!(load(&set, "sample_ratio = 0.01\nmetrics_interval = \"15s\""), (0.01, 15_000));
        assert_eq!(load(&[(SAMPLER, "ALWAYS_OFF"), (EXPORT_INTERVAL, "1")], ""), (0.0, 1000));
        assert_eq!(load(&[(SAMPLER, "traceidratio")], ""), (1.0, 15_000));
    }

    #[test]
    fn invalid_standard_variables_leave_the_defaults() {
        for invalid in [
            [(SAMPLER, "xray"), (EXPORT_INTERVAL, "5s")],
            [(SAMPLER, "traceidratio"), (SAMPLER_ARG, "10%")],
            [(SAMPLER_ARG, "0.5"), (EXPORT_INTERVAL, "0")],
        ] {
            assert_eq!(load(&invalid, ""), (0.01, 15_000), "{invalid:?}");
        }
    }
}
