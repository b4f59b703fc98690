//! The table of gRPC methods. It feeds the dispatch, the access check and the metrics.
//!
//! Three columns concern writes, and each answers its own question:
//!
//! - [`Rule`]: which role does the caller need? A transaction that only reads needs no write role.
//! - [`Tally`]: does the console count the call as a read or as a write of keys?
//! - [`Property::HeldAfterStall`]: does the call wait for its cancellation after a stall?

use std::ops::Deref;

use coterie_base::metrics::Tally;

use super::admission::access::{Rule, UNKNOWN_ROUTE};

/// A position in [`METHODS`], or past its end in [`UNKNOWN`]. It dereferences to its [`Row`].
///
/// With a reference in its place, the compiler cannot prove that a call's future is `Send`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Method(usize);

#[derive(Debug)]
pub(crate) struct Row {
    /// Such as `coterie.v1.Kv/Get`.
    pub(crate) name: &'static str,
    /// The start of the name, such as `coterie.v1.Kv/`.
    prefix: &'static str,
    pub(crate) category: Category,
    pub(crate) rule: Rule,
    pub(crate) tally: Tally,
    pub(crate) handler: Handler,
    properties: &'static [Property],
}

/// What a method's service is for. Each of the first three has its own counter of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Category {
    Kv,
    Groups,
    Registers,
    Operator,
    Health,
    Reflection,
    /// The node has no such method, though it may have the service.
    Unknown {
        is_for_keys: bool,
    },
}

/// What takes a call to its service: tonic, or one of the short paths of `grpc::unary`.
///
/// A watch has no short path, because it would keep the connection's read buffer for long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handler {
    Tonic,
    KvGet,
    KvSet,
    KvDelete,
    KvBatchGet,
    KvBatchSet,
    GroupsGet,
    GroupsSet,
    GroupsQuery,
    RegistersGet,
    RegistersSet,
    RegistersIncrement,
    RegisterGroupsTransact,
    RegisterGroupsCommit,
    RegisterGroupsQuery,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Property {
    /// It takes little CPU time, so it may run on its connection's task and delay the other calls there.
    Small,
    /// It waits just after the process has stalled, so that its cancellation can arrive. Not every write does.
    HeldAfterStall,
    /// It stays open until something changes, so it must leave room in the request pool for other calls.
    Lasting,
    /// It answers with a stream of pages. Each is charged separately, and the call can fail after the first.
    Paged,
    /// The core's counters of reads and writes miss it, so the port adds its calls to them.
    Uncounted,
    /// Any user may call it to discover the nodes and the replicas, with the metadata for that. The service
    /// then omits what needs the monitor role.
    Discovery,
}

macro_rules! table {
    ($($service:literal, $category:ident {
        $($name:literal, $rule:expr, $tally:expr, $handler:ident, [$($property:ident),*];)*
    })*) => {
        &[$($(Row {
            name: concat!($service, "/", $name),
            prefix: concat!($service, "/"),
            category: Category::$category,
            rule: $rule,
            tally: $tally,
            handler: Handler::$handler,
            properties: &[$(Property::$property),*],
        },)*)*]
    };
}

/// Searched in order, so the most frequent calls come first.
pub(crate) static METHODS: &[Row] = table! {
    "coterie.v1.Kv", Kv {
        "Get", Rule::Read, Tally::Read, KvGet, [Small];
        "Set", Rule::Write, Tally::Write, KvSet, [Small, HeldAfterStall];
        "Delete", Rule::Write, Tally::Write, KvDelete, [Small, HeldAfterStall];
        "BatchGet", Rule::Read, Tally::Read, KvBatchGet, [];
        "BatchSet", Rule::Write, Tally::Write, KvBatchSet, [HeldAfterStall];
        "Scan", Rule::Read, Tally::Read, Tonic, [Paged];
        "Clock", Rule::User, Tally::Other, Tonic, [];
    }
    "coterie.v1.Registers", Registers {
        "Get", Rule::Read, Tally::Read, RegistersGet, [Small, Uncounted];
        "Set", Rule::Write, Tally::Write, RegistersSet, [Small, HeldAfterStall, Uncounted];
        "Delete", Rule::Write, Tally::Write, Tonic, [Small, HeldAfterStall, Uncounted];
        "Increment", Rule::Write, Tally::Write, RegistersIncrement, [Small, Uncounted];
        "Expire", Rule::Write, Tally::Write, Tonic, [Uncounted];
        "Watch", Rule::Read, Tally::Other, Tonic, [Lasting];
        "Scan", Rule::Read, Tally::Read, Tonic, [Paged, Uncounted];
        "Load", Rule::Write, Tally::Write, Tonic, [Uncounted];
        "Limits", Rule::User, Tally::Other, Tonic, [];
    }
    "coterie.v1.Groups", Groups {
        "Get", Rule::Read, Tally::Read, GroupsGet, [Small];
        "Set", Rule::Write, Tally::Write, GroupsSet, [Small, HeldAfterStall];
        "Delete", Rule::Write, Tally::Write, Tonic, [Small, HeldAfterStall];
        "BatchGet", Rule::Read, Tally::Read, Tonic, [];
        "BatchSet", Rule::Write, Tally::Write, Tonic, [HeldAfterStall];
        "Query", Rule::Read, Tally::Read, GroupsQuery, [Uncounted];
        "DeleteRange", Rule::Write, Tally::Write, Tonic, [HeldAfterStall];
    }
    "coterie.v1.Lookups", Groups {
        "Count", Rule::Read, Tally::Read, Tonic, [Uncounted];
        "Find", Rule::ReadOrWrite, Tally::Other, Tonic, [];
    }
    "coterie.v1.RegisterGroups", Registers {
        "Transact", Rule::ReadOrWrite, Tally::Write, RegisterGroupsTransact, [Uncounted];
        "Commit", Rule::ReadOrWrite, Tally::Write, RegisterGroupsCommit, [Uncounted];
        "LoadMany", Rule::Write, Tally::Write, Tonic, [Uncounted];
        "Dump", Rule::Read, Tally::Read, Tonic, [Uncounted];
        "Query", Rule::Read, Tally::Read, RegisterGroupsQuery, [Uncounted];
        "Count", Rule::Read, Tally::Read, Tonic, [Uncounted];
    }
    "coterie.v1.Admin", Operator {
        "Status", Rule::Monitor, Tally::Other, Tonic, [Discovery];
        "Members", Rule::Monitor, Tally::Other, Tonic, [];
        "Repair", Rule::Monitor, Tally::Other, Tonic, [];
        "Ring", Rule::Monitor, Tally::Other, Tonic, [Discovery];
        "Init", Rule::Admin, Tally::Other, Tonic, [];
        "Plan", Rule::Admin, Tally::Other, Tonic, [];
        "Apply", Rule::Admin, Tally::Other, Tonic, [];
        "Decommission", Rule::Admin, Tally::Other, Tonic, [];
        "Remove", Rule::Admin, Tally::Other, Tonic, [];
        "Locate", Rule::MonitorOrKey, Tally::Other, Tonic, [];
        "Inspect", Rule::Read, Tally::Other, Tonic, [];
        "Hints", Rule::Monitor, Tally::Other, Tonic, [];
    }
    "coterie.v1.Upgrade", Operator {
        "FeatureLevel", Rule::Monitor, Tally::Other, Tonic, [];
    }
    "coterie.v1.Cluster", Operator {
        "Health", Rule::Monitor, Tally::Other, Tonic, [];
        "CanRestart", Rule::Monitor, Tally::Other, Tonic, [];
        "Outlook", Rule::Monitor, Tally::Other, Tonic, [];
        "Collect", Rule::MonitorOrKey, Tally::Other, Tonic, [];
        "Report", Rule::Monitor, Tally::Other, Tonic, [];
        "AcceptRollback", Rule::Admin, Tally::Other, Tonic, [];
    }
    "coterie.v1.RegisterAdmin", Operator {
        "Inspect", Rule::Read, Tally::Other, Tonic, [];
    }
    "coterie.v1.Fencing", Operator {
        "HighestBallot", Rule::Read, Tally::Other, Tonic, [];
        "RaiseBallots", Rule::Write, Tally::Other, Tonic, [];
    }
    "coterie.v1.Diagnostics", Operator {
        "Top", Rule::Monitor, Tally::Other, Tonic, [];
    }
    "coterie.v1.Healing", Operator {
        "GetPolicy", Rule::Monitor, Tally::Other, Tonic, [];
        "SetPolicy", Rule::Admin, Tally::Other, Tonic, [];
    }
    "grpc.health.v1.Health", Health {
        "Check", Rule::Open, Tally::Other, Tonic, [];
        "Watch", Rule::Open, Tally::Other, Tonic, [Lasting];
    }
    "grpc.reflection.v1.ServerReflection", Reflection {
        "ServerReflectionInfo", Rule::User, Tally::Other, Tonic, [];
    }
    "grpc.reflection.v1alpha.ServerReflection", Reflection {
        "ServerReflectionInfo", Rule::User, Tally::Other, Tonic, [];
    }
};

/// The second is for a service of keys. A node without a cluster refuses it like any call for keys, so that a newer
/// client tries another node.
static UNKNOWN: [Row; 2] = [Row::unknown(false), Row::unknown(true)];

impl Method {
    /// The method that a request's path names. Its category says if it is unknown.
    pub(crate) fn at(path: &str) -> Self {
        let name = path.strip_prefix('/').unwrap_or_default();
        if let Some(number) = METHODS.iter().position(|it| it.name == name) {
            return Self(number);
        }
        let is_for_keys = METHODS.iter().any(|it| it.is_for_keys() && name.starts_with(it.prefix));
        Self(METHODS.len() + usize::from(is_for_keys))
    }

    /// Every known method.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..METHODS.len()).map(Self)
    }

    /// The position of a known method in [`METHODS`].
    pub(crate) fn number(self) -> usize {
        self.0
    }
}

impl Deref for Method {
    type Target = Row;

    fn deref(&self) -> &Row {
        METHODS.get(self.0).unwrap_or_else(|| &UNKNOWN[self.0 - METHODS.len()])
    }
}

impl Row {
    /// The name of a known method without its service, such as `Get`.
    pub(crate) fn short_name(&self) -> &'static str {
        &self.name[self.prefix.len()..]
    }

    pub(crate) fn is(&self, property: Property) -> bool {
        self.properties.contains(&property)
    }

    pub(crate) fn is_known(&self) -> bool {
        !matches!(self.category, Category::Unknown { .. })
    }

    /// Whether `proto/coterie` defines it.
    pub(crate) fn is_ours(&self) -> bool {
        matches!(
            self.category,
            Category::Kv | Category::Groups | Category::Registers | Category::Operator
        )
    }

    /// Whether its service reads and writes keys, items or registers for clients.
    pub(crate) fn is_for_keys(&self) -> bool {
        match self.category {
            Category::Kv | Category::Groups | Category::Registers => true,
            Category::Operator | Category::Health | Category::Reflection => false,
            Category::Unknown { is_for_keys } => is_for_keys,
        }
    }

    const fn unknown(is_for_keys: bool) -> Self {
        let (name, rule) = UNKNOWN_ROUTE;
        Self {
            name,
            prefix: "",
            category: Category::Unknown { is_for_keys },
            rule,
            tally: Tally::Other,
            handler: Handler::Tonic,
            properties: &[],
        }
    }
}

#[cfg(test)]
mod tests {
    use coterie_proto as proto;
    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::*;

    /// The name of each method in these descriptor sets, and whether it answers with a stream.
    fn described(sets: &[&[u8]]) -> Vec<(String, bool)> {
        let mut methods = Vec::new();
        for file in sets.iter().flat_map(|set| FileDescriptorSet::decode(*set).unwrap().file) {
            for service in &file.service {
                for method in &service.method {
                    let name = format!("{}.{}/{}", file.package(), service.name(), method.name());
                    methods.push((name, method.server_streaming()));
                }
            }
        }
        methods.sort();
        methods
    }

    #[test]
    fn our_methods_are_exactly_those_of_the_descriptors_and_their_streams_are_paged() {
        let ours = METHODS.iter().filter(|it| it.is_ours());
        let mut ours: Vec<_> =
            ours.map(|it| (it.name.to_owned(), it.is(Property::Paged))).collect();
        ours.sort();
        assert_eq!(ours, described(&[proto::DESCRIPTORS]));
    }

    #[test]
    fn the_other_methods_are_exactly_those_of_health_and_reflection() {
        let expected = described(&[
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ]);
        let expected: Vec<_> = expected.iter().map(|(name, _)| name.as_str()).collect();
        let mut others: Vec<_> =
            METHODS.iter().filter(|it| !it.is_ours()).map(|it| it.name).collect();
        others.sort_unstable();
        assert_eq!(others, expected);
    }

    #[test]
    fn a_short_path_serves_the_method_that_it_is_named_after() {
        for method in METHODS.iter().filter(|it| it.handler != Handler::Tonic) {
            assert_eq!(format!("coterie.v1.{:?}", method.handler), method.name.replace('/', ""));
        }
    }

    #[test]
    fn a_path_finds_its_own_row_or_is_unknown() {
        for (number, method) in METHODS.iter().enumerate() {
            assert_eq!(Method::at(&format!("/{}", method.name)).number(), number);
        }
        for (path, is_for_keys) in [
            ("/coterie.v1.Kv/New", true),
            ("/coterie.v1.Admin/New", false),
            ("coterie.v1.Kv/Get", false),
            ("/", false),
        ] {
            assert_eq!(Method::at(path).category, Category::Unknown { is_for_keys }, "{path}");
        }
    }
}
