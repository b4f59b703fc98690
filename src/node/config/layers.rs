//! Layers of settings: files, the environment, flags; each value with where it came from.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use config::{FileFormat, Source, Value, ValueKind};
use coterie_base::SmallMap;
use coterie_base::spelling::distance;
use coterie_client::security::secrets::{REDACTED, holds_secret, if_ordinary, redact_setting};
use coterie_store::DataDirectory;

use super::error::{Origin, Problem};
use super::names::{Address, Names};
use super::values::{Label, Parse, Raw};
use super::{file, otel, slips};

/// All settings with their meaning, units and defaults.
pub const DEFAULTS: &str = include_str!("defaults.toml");

/// What variables of the environment begin with. Others, such as the `COTERIE_PORT` that
/// Kubernetes makes of a service's name, are not ours.
pub(super) const ENV_PREFIX: &str = "COTERIE__";
/// Names a file with the default for `node.zone`. This and the next two are not settings, because
/// an older image would refuse those after a rollback.
pub const ZONE_FILE: &str = "COTERIE_ZONE_FILE";
/// The directory of `coterie security`. It spells `security.dir`, but a node does not read it.
pub const SECURITY_DIR: &str = "COTERIE_SECURITY_DIR";
/// `true` in the pods of the Kubernetes manifests.
const KUBERNETES: &str = "COTERIE_KUBERNETES";
/// The pod's `terminationGracePeriodSeconds`, which Kubernetes does not tell a container.
const GRACE_SECONDS: &str = "COTERIE_GRACE_SECONDS";
/// A key that is mistyped by more than this is not a mistyped one.
const DISTANCE_MAX: usize = 4;
/// Longer than every key; longer input is not compared.
const KEY_LEN_MAX: usize = 64;

/// The only setting that may hold credentials.
const URL_KEY: &str = "telemetry.otlp_endpoint";
const DATA_KEY: &str = "node.data";

/// A value and where it came from.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    pub(super) raw: Raw,
    pub(super) origin: Origin,
}

/// All keys with the value of the highest layer that has one.
#[derive(Debug)]
pub(super) struct Layers {
    settings: SmallMap<String, Setting>,
    pub(super) problems: Vec<Problem>,
    pub(super) names: Names,
    pub(super) on_kubernetes: bool,
    pub(super) pod_grace: Option<Duration>,
    /// Whether the environment has [`SECURITY_DIR`].
    has_security_dir: bool,
    /// The directory of the last file that set `node.data`.
    data_base: Option<PathBuf>,
}

/// The defaults by key.
static DEFAULT_VALUES: LazyLock<SmallMap<String, Raw>> =
    LazyLock::new(|| values_of(DEFAULTS).expect("config/coterie.toml is valid TOML"));

/// The default of a key.
pub(super) fn default_of(key: &str) -> &'static Raw {
    DEFAULT_VALUES.get(key).unwrap_or_else(|| panic!("config/coterie.toml lacks {key}"))
}

impl Layers {
    pub(super) fn defaults() -> Self {
        let with_origin = |raw: &Raw| Setting { raw: raw.clone(), origin: Origin::Default };
        let each = DEFAULT_VALUES.iter();
        let settings = each.map(|(key, raw)| (key.clone(), with_origin(raw))).collect();
        let (problems, names, on_kubernetes, pod_grace) = Default::default();
        let (has_security_dir, data_base) = Default::default();
        Self { settings, problems, names, on_kubernetes, pod_grace, has_security_dir, data_base }
    }

    /// The defaults, standard OpenTelemetry variables, files in order, variables of the environment, flags.
    pub(super) fn of(
        files: &[PathBuf],
        environment: impl IntoIterator<Item = (String, String)>,
        flags: &[String],
    ) -> Self {
        let mut layers = Self::defaults();
        let environment: Vec<_> = environment.into_iter().collect();
        for (key, raw, variable) in otel::settings(&environment) {
            layers.set(key.to_owned(), raw, Origin::Environment(variable.to_owned()));
        }
        for (name, value) in &environment {
            match name.as_str() {
                ZONE_FILE => layers.add_zone_file(value),
                KUBERNETES => layers.on_kubernetes = value == "true",
                GRACE_SECONDS => layers.set_pod_grace(value),
                _ => {}
            }
        }
        files.iter().for_each(|file| layers.add_file(file));
        layers.add_environment(environment.into_iter());
        flags.iter().for_each(|flag| layers.add_flag(flag));
        layers
    }

    fn set_pod_grace(&mut self, seconds: &str) {
        self.pod_grace = seconds.parse().ok().map(Duration::from_secs);
        if self.pod_grace.is_none() {
            self.problems.push(Problem::Invalid {
                key: "terminationGracePeriodSeconds",
                value: redact_setting(seconds).into_owned(),
                origin: Origin::Environment(GRACE_SECONDS.to_owned()),
                why: "expected a whole number of seconds".to_owned(),
            });
        }
    }

    /// A missing file means that no zone has been detected.
    fn add_zone_file(&mut self, path: &str) {
        let name = redact_setting(path).into_owned();
        match std::fs::read_to_string(path) {
            Ok(zone) => {
                let zone = Raw::Text(zone.trim().to_owned());
                self.set("node.zone".to_owned(), zone, Origin::File(name, None));
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(source) => self.problems.push(Problem::Unreadable { path: name, source }),
        }
    }

    pub(super) fn add_file(&mut self, path: &Path) {
        let name = redact_setting(&path.to_string_lossy()).into_owned();
        match file::read(path) {
            Ok(text) => self.add_text(&text, &name),
            Err(source) => self.problems.push(Problem::Unreadable { path: name.clone(), source }),
        }
        if matches!(self.origin(DATA_KEY), Origin::File(from, _) if *from == name) {
            // A pipe or `/dev/stdin` is in no directory. A link is not followed, because a deployment may repoint it.
            let file = std::path::absolute(path).ok().filter(|it| {
                it.is_file() && !it.starts_with("/dev/stdin") && !it.starts_with("/dev/fd")
            });
            self.data_base = file.and_then(|it| Some(it.parent()?.into()));
        }
    }

    /// Adds the text of a file of this name.
    pub(super) fn add_text(&mut self, text: &str, name: &str) {
        match values_of(text) {
            Ok(values) => {
                for (key, raw) in values {
                    let origin = Origin::File(name.to_owned(), line_of(text, &key));
                    self.set(key, raw, origin);
                }
            }
            Err(error) => {
                let source = config::ConfigError::Message(file::describe(&error, text));
                self.problems.push(Problem::Syntax { path: name.to_owned(), source });
            }
        }
    }

    /// Adds the variables that are ours, and refuses those that were meant to be.
    pub(super) fn add_environment(&mut self, variables: impl Iterator<Item = (String, String)>) {
        for (name, value) in variables {
            if let Some(path) = name.strip_prefix(ENV_PREFIX) {
                let key = path.to_ascii_lowercase().replace("__", ".");
                self.set(key, Raw::Text(value), Origin::Environment(name));
            } else if name == SECURITY_DIR {
                self.has_security_dir = true;
            } else if let Some(key) =
                DEFAULT_VALUES.keys().find(|key| slips::spells(&name, &variable_of(key)))
            {
                self.refuse_variable(name, key);
            }
        }
    }

    /// Refuses [`SECURITY_DIR`] for a node without security, whose operator may expect it to apply.
    pub(super) fn refuse_unused_security_dir(&mut self) {
        if self.has_security_dir {
            self.refuse_variable(SECURITY_DIR.to_owned(), "security.dir");
        }
    }

    fn refuse_variable(&mut self, name: String, key: &str) {
        let advice = format!("to set {key}, name it {}; otherwise unset it", variable_of(key));
        let origin = Origin::Environment(name.clone());
        self.problems.push(Problem::UnknownKey { key: name, origin, advice });
    }

    /// Adds a flag of the form `section.key=value`.
    pub(super) fn add_flag(&mut self, flag: &str) {
        match flag.split_once('=') {
            Some((key, value)) => {
                let (key, value) = (key.trim().to_owned(), value.trim().to_owned());
                let origin = Origin::Flag(format!("{key}={}", redact_setting(&value)));
                self.set(key, Raw::Text(value), origin);
            }
            None => self.problems.push(Problem::Flag { flag: if_ordinary(flag).to_owned() }),
        }
    }

    /// A value of the type that the caller needs. One that does not parse becomes a problem, and
    /// the default stands in so that all problems are found at once.
    pub(super) fn get<T: Parse>(&mut self, key: &'static str) -> T {
        let raw = &self.settings[key].raw;
        // A secret that a node accepted as a name or a path would reach its log and its peers.
        let why = match T::parse(raw) {
            Some(value) if key == URL_KEY || !raw.any_text(holds_secret) => return value,
            Some(_) => "the value looks like a secret, and no setting takes one: tokens and keys \
                        belong in the security files"
                .to_owned(),
            None => format!("expected {}", T::ALLOWED),
        };
        self.refuse_showing(key, why, |text| if_ordinary(text).to_owned());
        T::parse(default_of(key)).unwrap_or_else(|| panic!("the default of {key} is not valid"))
    }

    /// A text that is taken as it is, unless that is probably a mistake.
    pub(super) fn label(&mut self, key: &'static str) -> String {
        let Label(text) = self.get(key);
        self.refuse_slip(key, slips::in_text(&text).map(str::to_owned));
        text
    }

    /// Like [`Self::label`], for a path that may be empty.
    pub(super) fn path(&mut self, key: &'static str) -> Option<PathBuf> {
        let path: Option<PathBuf> = self.get(key);
        self.refuse_slip(key, path.as_deref().and_then(slips::in_path));
        path
    }

    /// `node.data`. A relative path in a file is relative to that file.
    pub(super) fn data_directory(&mut self) -> PathBuf {
        let given: PathBuf = self.get(DATA_KEY);
        self.refuse_slip(DATA_KEY, slips::in_path(&given));
        let (Origin::File(..), Some(base)) = (self.origin(DATA_KEY), &self.data_base) else {
            return given;
        };
        let resolved = base.join(&given);
        // Releases up to 0.1.5 resolved it against the working directory.
        if DataDirectory::holds_a_node(&given)
            && let Ok(old) = given.canonicalize()
            && !resolved.canonicalize().is_ok_and(|new| new == old)
        {
            let why = format!(
                "a relative path starts at the configuration file, but {} holds a node: set the \
                 absolute path",
                old.display()
            );
            self.refuse(DATA_KEY, why);
        }
        resolved
    }

    fn refuse_slip(&mut self, key: &'static str, slip: Option<String>) {
        if let Some(why) = slip {
            self.refuse(key, why);
        }
    }

    /// A whole number within bounds.
    pub(super) fn number<N>(&mut self, key: &'static str, low: N, high: N) -> N
    where
        N: TryFrom<u64> + PartialOrd + Copy + fmt::Display,
    {
        match N::try_from(self.get::<u64>(key)) {
            Ok(number) if low <= number && number <= high => number,
            _ => {
                self.refuse(key, format!("expected {low} to {high}"));
                low
            }
        }
    }

    /// The IP address for the setting `key`. An advertised name must suit the socket at `listen`.
    pub(super) fn resolve(
        &mut self,
        address: Address,
        key: &'static str,
        listen: Option<SocketAddr>,
    ) -> SocketAddr {
        match address {
            Address::Ip(address) => address,
            Address::Name(name) => self.names.resolve(&name, key, listen).unwrap_or_else(|why| {
                self.refuse(key, format!("{why}; check the name, or use an IP address"));
                // A stand-in, so that the other problems are found too.
                (Ipv4Addr::LOCALHOST, name.port()).into()
            }),
        }
    }

    /// Says that a value, though well-formed, cannot be used.
    pub(super) fn refuse(&mut self, key: &'static str, why: String) {
        self.refuse_showing(key, why, |text| redact_setting(text).into_owned());
    }

    /// `show` returns what the error may quote of a text.
    fn refuse_showing(&mut self, key: &'static str, why: String, show: fn(&str) -> String) {
        let Setting { raw, origin } = &self.settings[key];
        let origin = match (origin, raw) {
            (Origin::Flag(_), Raw::Text(text)) => Origin::Flag(format!("{key}={}", show(text))),
            _ => origin.clone(),
        };
        let value = raw.map_text(show).to_string();
        self.problems.push(Problem::Invalid { key, value, origin, why });
    }

    /// Whether a file could not be read or parsed.
    pub(super) fn lacks_a_file(&self) -> bool {
        let mut problems = self.problems.iter();
        problems.any(|it| matches!(it, Problem::Unreadable { .. } | Problem::Syntax { .. }))
    }

    /// Whether a problem with this key is known already.
    pub(super) fn has_refused(&self, key: &str) -> bool {
        let is_it =
            |problem: &Problem| matches!(problem, Problem::Invalid { key: it, .. } if *it == key);
        self.problems.iter().any(is_it)
    }

    /// The value of a key as it was given, in the form of a file.
    pub(super) fn literal(&self, key: &str) -> String {
        self.settings[key].raw.to_string()
    }

    /// Where the value of a key came from.
    pub(super) fn origin(&self, key: &str) -> &Origin {
        &self.settings[key].origin
    }

    /// Whether any layer above the defaults has set this key.
    pub(super) fn is_set(&self, key: &str) -> bool {
        self.settings.get(key).is_some_and(|setting| setting.origin != Origin::Default)
    }

    fn set(&mut self, key: String, raw: Raw, origin: Origin) {
        if DEFAULT_VALUES.contains_key(&key) {
            self.settings.insert(key, Setting { raw, origin });
        } else {
            // The value may be any secret, and so may a key that was pasted by mistake.
            let (advice, key) = (advice(&key), if_ordinary(&key).to_owned());
            let origin = match origin {
                Origin::Flag(_) => Origin::Flag(key.clone()),
                Origin::Environment(_) if key == REDACTED => {
                    Origin::Environment(format!("{ENV_PREFIX}{key}"))
                }
                Origin::Default | Origin::File(..) | Origin::Environment(_) => origin,
            };
            self.problems.push(Problem::UnknownKey { key, origin, advice });
        }
    }
}

/// The variable that sets `key`.
fn variable_of(key: &str) -> String {
    format!("{ENV_PREFIX}{}", key.to_ascii_uppercase().replace('.', "__"))
}

/// The values in the text of a file, by `section.key`.
fn values_of(text: &str) -> Result<SmallMap<String, Raw>, config::ConfigError> {
    let mut flat = SmallMap::new();
    for (key, value) in config::File::from_str(text, FileFormat::Toml).collect()? {
        flatten(key, value, &mut flat);
    }
    Ok(flat)
}

fn flatten(key: String, value: Value, flat: &mut SmallMap<String, Raw>) {
    match value.kind {
        ValueKind::Table(table) => {
            for (inner, value) in table {
                flatten(format!("{key}.{inner}"), value, flat);
            }
        }
        kind => {
            flat.insert(key, raw(kind));
        }
    }
}

fn raw(kind: ValueKind) -> Raw {
    match kind {
        ValueKind::String(text) => Raw::Text(text),
        ValueKind::Boolean(flag) => Raw::Bool(flag),
        ValueKind::I64(number) => Raw::Integer(number),
        ValueKind::Float(number) => Raw::Float(number),
        ValueKind::Array(items) => Raw::List(items.into_iter().map(|v| raw(v.kind)).collect()),
        ValueKind::Table(_) => Raw::Other("{...}".to_owned()),
        other @ (ValueKind::Nil | ValueKind::I128(_) | ValueKind::U64(_) | ValueKind::U128(_)) => {
            Raw::Other(other.to_string())
        }
    }
}

/// The line on which a file sets a key: a search of the text, since values do not carry it.
fn line_of(text: &str, key: &str) -> Option<usize> {
    let mut section = String::new();
    for (at, line) in text.lines().enumerate() {
        let line = line.trim();
        if let Some(header) = line.strip_prefix('[') {
            let name = header.split(']').next().unwrap_or_default();
            section = format!("{}.", name.trim());
        } else if let Some((name, _)) = line.split_once('=')
            && format!("{section}{}", name.trim()) == key
        {
            return Some(at + 1);
        }
    }
    None
}

/// What to say of a key that does not exist.
fn advice(key: &str) -> String {
    let sections = || DEFAULT_VALUES.keys().filter_map(|known| known.split_once('.'));
    if sections().any(|(section, _)| section == key) {
        return format!("it is a section, written as [{key}]");
    }
    if let Some(nearest) = nearest(key) {
        return format!("did you mean `{nearest}`?");
    }
    let section = key.split('.').next().unwrap_or_default();
    let keys: Vec<&str> =
        sections().filter(|known| known.0 == section).map(|known| known.1).collect();
    if !keys.is_empty() {
        return format!("[{section}] has {}", keys.join(", "));
    }
    let mut names: Vec<&str> = sections().map(|known| known.0).collect();
    names.dedup();
    format!("the sections are {}", names.join(", "))
}

/// The known key that a mistyped one is nearest to.
fn nearest(key: &str) -> Option<&'static str> {
    if key.len() > KEY_LEN_MAX {
        return None;
    }
    let last = |key: &'static str| key.rsplit('.').next().unwrap_or(key);
    let own_last = key.rsplit('.').next().unwrap_or(key);
    let rate = |known: &'static str| {
        let whole = distance(key, known);
        // The right name in a wrong or missing section is a near miss, too.
        let rating = if own_last == last(known) { whole.min(1) } else { whole };
        (rating, whole, known)
    };
    let (rating, _, known) = DEFAULT_VALUES.keys().map(|known| rate(known)).min()?;
    (rating <= DISTANCE_MAX.min(key.len() / 2)).then_some(known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_key_is_led_to_the_nearest_known_one() {
        assert_eq!(nearest("node.naem"), Some("node.name"));
        assert_eq!(nearest("nodes.zone"), Some("node.zone"));
        assert_eq!(nearest("name"), Some("node.name"));
        assert_eq!(nearest("replica"), Some("timeouts.replica"));
        assert_eq!(nearest("storage.durabilty"), Some("storage.durability"));
        assert_eq!(nearest("x"), None);
        assert_eq!(nearest(&"x".repeat(1 << 20)), None);
    }

    #[test]
    fn the_line_of_a_key_is_that_of_its_section() {
        let text = "[a]\nname = 1\n\n[ b ]\n# name = 3\nname = 2\n";
        assert_eq!(line_of(text, "a.name"), Some(2));
        assert_eq!(line_of(text, "b.name"), Some(6));
        assert_eq!(line_of(text, "c.name"), None);
    }
}
