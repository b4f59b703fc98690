//! Every RPC and every HTTP route, against no credentials and each role.

use coterie::proto::admin_client::AdminClient;
use coterie::proto::cluster_client::ClusterClient;
use coterie::proto::kv_client::KvClient;
use coterie::proto::{
    self, BatchGetRequest, BatchSetEntry, BatchSetRequest, CollectRequest, RemoveRequest,
    RingRequest, ScanRequest, StatusRequest, batch_get_result, batch_set_result,
};
use futures_util::future::join_all;
use prost::Message;
use prost_types::FileDescriptorSet;
use tokio::net::TcpStream;
use tonic::Code;
use tonic::transport::Channel;

use super::node::{Node, USERS, by, exchange};
use crate::common::{assert_batches_counted, get, set};
use crate::fake::Fake;

const KEY: &str = "app/key";
const ANY_USER: &[&str] = &["nobody", "reader", "writer", "outsider", "monitor"];

/// Encodes like any request that has its key, prefix or entry in field 1.
#[derive(Clone, PartialEq, Message)]
struct FirstField {
    #[prost(bytes = "vec", tag = "1")]
    bytes: Vec<u8>,
}

/// Who may use a route besides the admin, or `None` if it is open to all.
fn allowed(route: &str) -> Option<&'static [&'static str]> {
    Some(match route.trim_start_matches("/coterie.v1.") {
        "/grpc.health.v1.Health/Check"
        | "/grpc.health.v1.Health/Watch"
        | "/healthz"
        | "/readyz"
        | "/servingz" => return None,
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
        | "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
        | "Kv/Clock"
        | "Registers/Limits" => ANY_USER,
        "Kv/Get"
        | "Kv/Scan"
        | "Groups/Get"
        | "Groups/Query"
        | "Admin/Inspect"
        | "/ui/api/key"
        | "Registers/Get"
        | "Registers/Watch"
        | "Registers/Scan"
        | "RegisterGroups/Query"
        | "RegisterGroups/Count"
        | "RegisterGroups/Dump"
        | "Lookups/Count"
        | "RegisterAdmin/Inspect" => &["reader"],
        "Kv/Set" | "Kv/Delete" | "Groups/Set" | "Groups/Delete" | "Registers/Set"
        | "Registers/Delete" | "Registers/Load" => &["writer"],
        // The outsider's batch is answered, with an error for each key.
        "Kv/BatchGet" | "Groups/BatchGet" | "Fencing/HighestBallot" => &["reader", "outsider"],
        "Kv/BatchSet" | "Groups/BatchSet" | "RegisterGroups/LoadMany" => &["writer", "outsider"],
        // The transaction has no steps here, and `Find` leaves out what the caller may not read.
        "RegisterGroups/Transact" | "RegisterGroups/Commit" | "Lookups/Find" => {
            &["reader", "writer", "outsider"]
        }
        "Admin/Locate" => &["reader", "writer", "monitor"],
        "Admin/Status"
        | "Admin/Members"
        | "Admin/Repair"
        | "Admin/Ring"
        | "Admin/Hints"
        | "Cluster/Health"
        | "Cluster/CanRestart"
        | "Cluster/Outlook"
        | "Cluster/Collect"
        | "Cluster/Report"
        | "Diagnostics/Top"
        | "Healing/GetPolicy"
        | "Upgrade/FeatureLevel"
        | "/"
        | "/metrics"
        | "/cluster/status"
        | "/debug/gossip"
        | "/debug/ring"
        | "/debug/hints"
        | "/ui/api/top"
        | "/ui/api/state" => &["monitor"],
        // The console's files. They need TLS, unlike the probes.
        file if file.starts_with("/ui") && !file.starts_with("/ui/api/") => return None,
        // The last three reveal what is stored, so they need both the read and the write role.
        "Admin/Init"
        | "Admin/Plan"
        | "Admin/Apply"
        | "Admin/Decommission"
        | "Admin/Remove"
        | "Cluster/AcceptRollback"
        | "Healing/SetPolicy"
        | "Fencing/RaiseBallots"
        | "Groups/DeleteRange"
        | "Registers/Increment"
        | "Registers/Expire" => &[],
        _ => panic!("{route} has no rule: add one to the server and to this test"),
    })
}

/// The denial that a caller must get, if any.
fn expected(route: &str, user: Option<&str>) -> Option<Code> {
    let allowed = allowed(route)?;
    match user {
        None | Some("impostor") => Some(Code::Unauthenticated),
        Some(user) => {
            (user != "admin" && !allowed.contains(&user)).then_some(Code::PermissionDenied)
        }
    }
}

fn callers() -> impl Iterator<Item = Option<&'static str>> {
    [None, Some("impostor")].into_iter().chain(USERS.map(|(name, _)| Some(name)))
}

fn rpcs() -> Vec<String> {
    let sets = [
        proto::DESCRIPTORS,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    ];
    let mut paths = Vec::new();
    for file in sets.iter().flat_map(|set| FileDescriptorSet::decode(*set).unwrap().file) {
        for service in &file.service {
            let path = |name: &str| format!("/{}.{}/{name}", file.package(), service.name());
            paths.extend(service.method.iter().map(|method| path(method.name())));
        }
    }
    paths
}

/// A router lists its paths only in its `Debug` output.
fn http_routes() -> Vec<String> {
    let router = format!("{:?}", coterie_node::ports::http::routes(Fake::default()));
    let (routes, _) = router.split_once("fallback_router").unwrap();
    routes.split('"').filter(|part| part.starts_with('/')).map(str::to_owned).collect()
}

/// Calls a method for [`KEY`] if it takes a key, and otherwise with an empty request.
async fn call(channel: &Channel, path: &str, user: Option<&str>) -> Code {
    let bytes = if path.ends_with(".Kv/BatchSet") {
        BatchSetEntry { key: KEY.into(), ..BatchSetEntry::default() }.encode_to_vec()
    } else if [
        ".Kv/",
        ".Groups/",
        ".Lookups/",
        ".Registers/",
        ".RegisterGroups/",
        "/Locate",
        "/Inspect",
    ]
    .iter()
    .any(|it| path.contains(it))
    {
        KEY.into()
    } else {
        Vec::new()
    };
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    grpc.ready().await.unwrap();
    let (request, codec) =
        (by(user, FirstField { bytes }), tonic_prost::ProstCodec::<_, ()>::default());
    match grpc.server_streaming(request, path.parse().unwrap(), codec).await {
        Ok(response) => {
            response.into_inner().message().await.map_or_else(|e| e.code(), |_| Code::Ok)
        }
        Err(status) => status.code(),
    }
}

#[tokio::test]
async fn every_rpc_and_http_route_has_a_rule_that_holds_for_every_role() {
    let node = Node::start("enforced").await;
    let (tls, plaintext) = (node.channel(None).await, node.plaintext_channel().await);
    let (rpcs, routes) = (rpcs(), http_routes());
    assert!(rpcs.len() >= 25 && routes.len() >= 8, "{rpcs:?} {routes:?}");
    // A method that the server has no rule for is UNIMPLEMENTED.
    let denials = [Code::Unauthenticated, Code::PermissionDenied, Code::Unimplemented];
    let denial = |code| denials.contains(&code).then_some(code);
    for rpc in &rpcs {
        for user in callers() {
            assert_eq!(denial(call(&tls, rpc, user).await), expected(rpc, user), "{rpc} {user:?}");
        }
        let code = call(&plaintext, rpc, Some("admin")).await;
        assert_eq!(denial(code), expected(rpc, None), "{rpc} in plaintext");
    }
    for route in &routes {
        let path = format!("{route}?key_b64=YXBwL2tleQ%3D%3D");
        let success = if route == "/ui/" { 307 } else { 200 };
        for user in callers() {
            let code = expected(route, user);
            let code =
                code.map_or(success, |code| if code == Code::Unauthenticated { 401 } else { 403 });
            assert_eq!(node.https(&path, user).await.0, code, "{route} {user:?}");
        }
        let tcp = TcpStream::connect(node.admin).await.unwrap();
        let code =
            if ["/healthz", "/readyz", "/servingz"].contains(&route.as_str()) { 200 } else { 400 };
        assert_eq!(exchange(tcp, route, Some("admin")).await.0, code, "{route} in plaintext");
    }
    assert_eq!(call(&tls, "/coterie.v1.Kv/New", None).await, Code::Unauthenticated);
    assert_eq!(call(&tls, "/coterie.v1.Kv/New", Some("admin")).await, Code::Unimplemented);
    assert_eq!(node.https("/debug/new", None).await.0, 401);
    assert_eq!(node.https("/debug/new", Some("admin")).await.0, 404);

    prefixes_confine_batches_and_scans(&tls).await;
    users_of_keys_see_their_keys_and_the_nodes_only(&tls).await;
    admin_actions_and_denials_are_audited(&node, &tls).await;
}

#[tokio::test]
async fn automatic_batches_carry_the_token_and_deny_only_the_foreign_keys() {
    let node = Node::start("enforced").await;
    let connect = |user| node.client_of(user).auto_batch(true).connect([node.client.to_string()]);
    let (writer, reader) = (connect("writer").unwrap(), connect("reader").unwrap());
    writer.set(KEY, "connected").await.unwrap();
    reader.get(KEY).await.unwrap();

    let keys = ["app/1", "app/2", "other/3", "app/4"];
    let written = join_all(keys.map(|key| writer.set(key, key))).await;
    let read = join_all(keys.map(|key| reader.get(key))).await;
    for ((key, written), read) in keys.into_iter().zip(written).zip(read) {
        if key.starts_with("app/") {
            written.unwrap();
            assert_eq!(read.unwrap().unwrap().value, key);
        } else {
            for error in [written.unwrap_err(), read.unwrap_err()] {
                assert!(error.message().contains("start with 'app/'"), "{error}");
            }
        }
    }
    let (_, metrics) = node.https("/metrics", Some("monitor")).await;
    assert_batches_counted(&metrics);
}

async fn prefixes_confine_batches_and_scans(channel: &Channel) {
    let (mut kv, denied) = (KvClient::new(channel.clone()), Code::PermissionDenied as i32);
    kv.set(by(Some("admin"), set("other/key", "kept"))).await.unwrap();
    let entry = |key: &'static str, delete| BatchSetEntry {
        key: key.into(),
        delete,
        ..BatchSetEntry::default()
    };
    let entries = vec![entry("other/key", true), entry(KEY, false), entry("app", false)];
    let request = BatchSetRequest { entries, ..BatchSetRequest::default() };
    let results = kv.batch_set(by(Some("writer"), request)).await.unwrap().into_inner().results;
    let codes = results.into_iter().map(|one| match one.result.unwrap() {
        batch_set_result::Result::Ok(_) => 0,
        batch_set_result::Result::Error(error) => error.code,
    });
    assert_eq!(codes.collect::<Vec<_>>(), [denied, 0, denied]);
    assert_eq!(kv.get(by(Some("admin"), get("other/key"))).await.unwrap().get_ref().value, "kept");

    let keys = vec!["other/key".into(), KEY.into()];
    let request = BatchGetRequest { keys, ..BatchGetRequest::default() };
    let results = kv.batch_get(by(Some("reader"), request)).await.unwrap().into_inner().results;
    let found = results.into_iter().map(|one| match one.result.unwrap() {
        batch_get_result::Result::Ok(response) => Ok(response.found),
        batch_get_result::Result::Error(error) => Err(error.code),
    });
    assert_eq!(found.collect::<Vec<_>>(), [Err(denied), Ok(true)]);

    for prefix in ["", "app", "other/"] {
        let request = ScanRequest { prefix: prefix.into(), ..ScanRequest::default() };
        let status = kv.scan(by(Some("reader"), request)).await.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied, "{prefix}");
        assert!(status.message().contains("start with 'app/'"), "{status}");
    }
}

async fn users_of_keys_see_their_keys_and_the_nodes_only(channel: &Channel) {
    let mut cluster = ClusterClient::new(channel.clone());
    let explain = CollectRequest { key: KEY.into(), ..CollectRequest::default() };
    let view = cluster.collect(by(Some("reader"), explain.clone())).await.unwrap().into_inner();
    let report = view.nodes[0].report.as_ref().unwrap();
    assert!(report.inspect.is_some() && report.status.is_none(), "{report:?}");
    for (user, request) in [
        ("monitor", explain.clone()),
        ("writer", explain.clone()),
        ("outsider", explain.clone()),
        ("reader", CollectRequest { ring: true, ..explain.clone() }),
        ("reader", CollectRequest { hints: true, ..explain }),
    ] {
        let status = cluster.collect(by(Some(user), request)).await.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied, "{user}");
    }

    let mut request = by(Some("reader"), StatusRequest {});
    request.metadata_mut().insert("coterie-discovery", "true".parse().unwrap());
    let status = AdminClient::new(channel.clone()).status(request).await.unwrap().into_inner();
    assert!(status.counters.is_none() && status.members[0].internal_address.is_empty());
    assert!(!status.cluster_id.is_empty() && !status.members[0].client_address.is_empty());

    let mut request = by(Some("writer"), RingRequest {});
    request.metadata_mut().insert("coterie-discovery", "true".parse().unwrap());
    let ring = AdminClient::new(channel.clone()).ring(request).await.unwrap().into_inner();
    assert_eq!((ring.hash, ring.homes.len()), (status.placement_hash, 16));
    assert_eq!((&*ring.members[0].name, ring.members[0].weight), ("node-0", 0));
}

async fn admin_actions_and_denials_are_audited(node: &Node, channel: &Channel) {
    for _ in 0..200 {
        assert_eq!(call(channel, "/coterie.v1.Kv/Get", None).await, Code::Unauthenticated);
    }
    let request = RemoveRequest { name: "node-7".to_owned(), force: true, accept_loss: false };
    AdminClient::new(channel.clone()).remove(by(Some("admin"), request)).await.unwrap_err();
    node.logs(&["admin action", "user=\"admin\"", "Admin/Remove", "node-7", "NOT_FOUND"]).await;
    node.logs(&["request denied", "user=\"writer\"", "Kv/Get", "permission_denied"]).await;
    let log = node.log();
    let repeated = |line: &&str| line.contains("Kv/Get") && line.contains("no_credentials");
    assert!((1..10).contains(&log.lines().filter(repeated).count()), "{log}");
    assert!(!log.contains("token-of-") && !log.contains(KEY), "{log}");
}
