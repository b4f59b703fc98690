//! Sorted groups on real nodes.

use std::time::Duration;

use bytes::Bytes;
use coterie::client::{
    BatchOptions, Client, Consistency, Error, Group, Options, Query, ReadOptions, ScanOptions,
    SetEntry, UpdateOptions, WriteOptions,
};
use coterie::proto::admin_client::AdminClient;
use coterie::proto::groups_client::GroupsClient;
use coterie::proto::registers_client::RegistersClient;
use coterie::proto::{
    BatchSetItemsRequest, DeleteRangeRequest, ItemWrite, LocateRequest, QueryRequest,
    RegisterScanRequest, SortRange, StatusResponse,
};
use coterie_cli::harness::cluster::{Cluster as Launcher, Durability, Plan};

use crate::cluster::{Cluster, NO_EARLY_HINTS, Threads, address, directory};
use crate::common::{assert_says, wait_until};
use crate::process::{PROGRAM, coterie};
use crate::turn;

const LONG: Duration = Duration::from_secs(60);
/// The generated configuration ends in the section `[replication]`.
const SMALL: &str = "partitions = 16\n";

fn numbered(numbers: impl IntoIterator<Item = usize>) -> Vec<String> {
    numbers.into_iter().map(|number| format!("{number:04}")).collect()
}

/// Gives each item its sort key as its value.
async fn fill(group: &Group, sorts: &[String]) {
    let entries = sorts.iter().map(|sort| SetEntry::set(sort.clone(), sort.clone()));
    for written in group.set_many(entries, &BatchOptions::default()).await {
        written.unwrap();
    }
}

async fn sorts(group: &Group, query: Query) -> Vec<String> {
    let items = group.query(query).collect().await.unwrap();
    items.into_iter().map(|item| String::from_utf8(item.sort.into()).unwrap()).collect()
}

/// The token that continues `query` after `items` items.
async fn token_after(group: &Group, query: Query, items: u64) -> Bytes {
    let mut page = group.query(query.limit(items));
    page.collect().await.unwrap();
    page.page_token().unwrap()
}

async fn refusal(group: &Group, query: Query) -> Error {
    group.query(query).next().await.unwrap_err()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_read_ranges_in_order_on_any_node() {
    let cluster = Cluster::start_with(3, "partitions = 1\n").await;
    let [client, other] = [0, 1].map(|node| cluster.client_of(node));
    let (group, elsewhere) = (client.group("inbox/1"), other.group("inbox/1"));
    fill(&group, &numbered(0..30)).await;
    // The only partition also holds these neighbours.
    fill(&client.group("inbox/10"), &numbered(0..3)).await;
    fill(&client.group("inbox/1\0"), &numbered(0..3)).await;
    client.set("inbox/1\0\x010005", "an ordinary key").await.unwrap();

    for (query, expected) in [
        (Query::all(), numbered(0..30)),
        (Query::all().prefix("001"), numbered(10..20)),
        (Query::all().gte("0003").lt("0006"), numbered(3..6)),
        (Query::all().gt("0003").lte("0006"), numbered(4..7)),
        (Query::all().prefix("001").gt("0017"), numbered(18..20)),
        (Query::all().gt("0006").lt("0003"), vec![]),
    ] {
        assert_eq!(sorts(&group, query.clone()).await, expected, "{query:?}");
        assert_eq!(group.count(query.clone()).await.unwrap(), expected.len() as u64, "{query:?}");
        let backwards: Vec<String> = expected.into_iter().rev().collect();
        assert_eq!(sorts(&group, query.clone().reverse()).await, backwards, "{query:?}");
    }

    let token = token_after(&group, Query::all(), 4).await;
    assert_eq!(elsewhere.count(Query::all().page_token(token)).await.unwrap(), 26);
    let options = ScanOptions { prefix: "inbox/1\0".into(), ..ScanOptions::default() };
    let entries = client.scan(options).next().await.unwrap().unwrap().entries;
    let named = |at: usize| entries[at].item();
    assert_eq!(named(0), Some(("inbox/1".into(), "0000".into())));
    assert_eq!(named(5), None, "it is the ordinary key");

    let token = token_after(&group, Query::all().reverse(), 4).await;
    let next = Query::all().reverse().page_token(token.clone()).limit(2);
    assert_eq!(sorts(&elsewhere, next).await, numbered([25, 24]));
    for (group, query) in [
        (&group, Query::all()),
        (&group, Query::all().reverse().prefix("0")),
        (&client.group("inbox/10"), Query::all().reverse()),
    ] {
        let error = refusal(group, query.page_token(token.clone())).await;
        assert_says(error.message(), &["another group, range or direction"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_count_moves_no_values_between_nodes() {
    const VALUE_BYTES: u32 = 100_000;
    let cluster = Cluster::start_with(3, SMALL).await;
    let group = cluster.client_of(0).group("photos");
    let all = BatchOptions {
        consistency: Some(Consistency::All),
        timeout: Some(LONG),
        ..Default::default()
    };
    let photo = |sort| SetEntry::set(sort, vec![7; VALUE_BYTES as usize]);
    for entries in
        [numbered(0..60).into_iter().map(photo).collect(), vec![SetEntry::delete("0007")]]
    {
        assert!(group.set_many(entries, &all).await.iter().all(Result::is_ok));
    }
    let series = r#"coterie_stream_bytes_total{direction="in"}"#;
    let received = async || cluster.metric(0, series).await.unwrap();
    let before = received().await;
    assert_eq!(group.count(Query::all().timeout(LONG)).await.unwrap(), 59);
    let by_count = received().await - before;
    assert_eq!(sorts(&group, Query::all().keys_only().timeout(LONG)).await.len(), 59);
    let by_query = received().await - before - by_count;
    assert!(by_query > 59.0 * f64::from(VALUE_BYTES), "{by_query}");
    assert!(by_count < by_query / 10.0, "{by_count} of {by_query}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn items_have_siblings_ttls_and_a_limit_on_their_names() {
    let cluster = Cluster::start_with(1, SMALL).await;
    let group = cluster.client_of(0).group("cart/1");
    let context = group.get_with("milk", &ReadOptions::default()).await.unwrap().context;
    for value in ["1", "2"] {
        let concurrent = WriteOptions { context: context.clone(), ..WriteOptions::default() };
        group.set_with("milk", value, &concurrent).await.unwrap();
    }
    let milk = group.query(Query::all().all_siblings().contexts()).next().await.unwrap().unwrap();
    assert_eq!((milk.siblings, milk.all.len()), (1, 2));
    let merged = WriteOptions { context: milk.context, ..WriteOptions::default() };
    group.set_with("milk", "3", &merged).await.unwrap();
    let found = group.get_many(["eggs", "milk"], &BatchOptions::default()).await;
    let found: Vec<_> = found.into_iter().map(|it| it.unwrap().into_got()).collect();
    assert_eq!(found[0], None);
    assert_eq!(found[1].as_ref().map(|it| (&it.value[..], it.siblings)), Some((&b"3"[..], 0)));

    let brief = WriteOptions { ttl: Some(Duration::from_millis(1)), ..WriteOptions::default() };
    group.set_with("offer", "half price", &brief).await.unwrap();
    let has_expired = async || sorts(&group, Query::all()).await == ["milk"];
    wait_until(LONG, "the item does not expire", has_expired).await;

    group.set("s".repeat(213), "fits").await.unwrap();
    let error = group.set("s".repeat(214), "does not fit").await.unwrap_err();
    assert_says(error.message(), &["219", "220"]);

    let mut stub = GroupsClient::connect(format!("http://{}", cluster.address(0))).await.unwrap();
    let entries = vec![ItemWrite { sort: "tea".into(), ..Default::default() }; 2];
    let twice = BatchSetItemsRequest { group: "cart/7".into(), entries, ..Default::default() };
    assert_says(stub.batch_set(twice).await.unwrap_err().message(), &["entries[1].sort:"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_delete_range_rpc_deletes_a_page_at_a_time() {
    let cluster = Cluster::start_with(1, SMALL).await;
    let group = cluster.client_of(0).group("inbox");
    fill(&group, &numbered(0..1_100)).await;
    group.delete("0500").await.unwrap();

    let mut stub = GroupsClient::connect(format!("http://{}", cluster.address(0))).await.unwrap();
    let range =
        SortRange { gt: Some("0000".into()), lt: Some("1099".into()), ..Default::default() };
    let mut request =
        DeleteRangeRequest { group: "inbox".into(), range: Some(range), ..Default::default() };
    let mut deleted = 0;
    loop {
        let page = stub.delete_range(request.clone()).await.unwrap().into_inner();
        assert!(page.deleted <= 1_000);
        deleted += page.deleted;
        if page.page_token.is_empty() {
            break;
        }
        request.page_token = page.page_token;
    }
    assert_eq!(deleted, 1_097);
    assert_eq!(sorts(&group, Query::all()).await, numbered([0, 1_099]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_delete_fits_a_low_request_limit_beside_other_writes() {
    let cluster = Cluster::start_with(1, &format!("{SMALL}[limits]\nin_flight = 64\n")).await;
    let client = cluster.client(Options { timeout: LONG, ..Options::default() });
    let group = client.group("inbox");
    for sorts in numbered(0..100).chunks(25) {
        fill(&group, sorts).await;
    }
    let mut writers = tokio::task::JoinSet::<()>::new();
    for key in numbered(0..8) {
        let client = client.clone();
        writers.spawn(async move {
            loop {
                let _ = client.set(key.clone(), "v").await;
            }
        });
    }
    assert_eq!(group.delete_range(Query::all()).await.unwrap(), 100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_is_bounded_in_a_run_of_tombstones_and_among_large_values() {
    let cluster = Cluster::start_with(1, SMALL).await;
    let client = cluster.client_of(0);
    let (queue, files) = (client.group("queue"), client.group("files"));
    let long: Vec<String> = (0..6_000).map(|number| format!("{number:0200}")).collect();
    fill(&queue, &long).await;
    assert_eq!(queue.delete_range(Query::all().lt(long[5_999].clone())).await.unwrap(), 5_999);

    let mut stub = GroupsClient::connect(format!("http://{}", cluster.address(0))).await.unwrap();
    let request = QueryRequest { group: "queue".into(), limit: 1, ..Default::default() };
    let first = stub.query(request).await.unwrap().into_inner();
    assert!(first.items.is_empty() && !first.page_token.is_empty(), "{first:?}");
    assert_eq!(sorts(&queue, Query::all().limit(1)).await, long[5_999..]);

    // Together, they exceed the 4 MiB that a stock client accepts.
    for sort in numbered(0..6) {
        files.set(sort, vec![7; 1 << 20]).await.unwrap();
    }
    let mut request = QueryRequest { group: "files".into(), reverse: true, ..Default::default() };
    let mut found = Vec::new();
    while found.is_empty() || !request.page_token.is_empty() {
        let page = stub.query(request.clone()).await.unwrap().into_inner();
        found.extend(page.items.into_iter().map(|item| item.sort));
        request.page_token = page.page_token;
    }
    assert_eq!(found, numbered((0..6).rev()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_replica_lists_a_group_at_one_but_fails_reads_by_default() {
    let mut cluster = Cluster::start_with(3, SMALL).await;
    let options = Options { timeout: Duration::from_secs(3), pinned: true, ..Options::default() };
    let client = Client::connect([cluster.address(0)], options).unwrap();
    let cart = client.group("cart/1");
    let everywhere = WriteOptions { consistency: Some(Consistency::All), ..Default::default() };
    let is_set = async || cart.set_with("milk", "1", &everywhere).await.is_ok();
    wait_until(LONG, "the item cannot be set", is_set).await;
    cluster.kill_at_once(&[1, 2]);

    assert_eq!(refusal(&cart, Query::all()).await.reason(), "QUORUM_NOT_REACHED");
    assert_eq!(sorts(&cart, Query::all().consistency(Consistency::One)).await, ["milk"]);
    assert!(cart.update("milk", &UpdateOptions::default(), |_| None).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: waits for many timeouts"]
async fn every_cart_stays_writable_with_two_of_five_nodes_dead() {
    let mut cluster = Cluster::start_with(5, SMALL).await;
    let client = cluster.client_of(0);
    let append = |letter: &'static str| {
        move |values: &[Bytes]| {
            let mut letters = [&values.concat()[..], letter.as_bytes()].concat();
            letters.sort_unstable();
            letters.dedup();
            Some(Bytes::from(letters))
        }
    };
    let carts: Vec<String> = (0..40).map(|number| format!("cart/{number}")).collect();
    for cart in &carts {
        client.update(cart.clone(), &UpdateOptions::default(), append("a")).await.unwrap();
    }
    cluster.kill_at_once(&[3, 4]);
    cluster
        .until(0, "aware of the dead", |status| {
            status.members.iter().filter(|member| member.reachable).count() == 3
        })
        .await;

    let stale = UpdateOptions::allowing_stale();
    for cart in &carts {
        client.update(cart.clone(), &stale, append("b")).await.unwrap();
        client.group(cart.clone()).update("line", &stale, append("c")).await.unwrap();
    }
    cluster.start_nodes([3, 4]).await;
    cluster.wait_without_hints().await;
    for cart in &carts {
        let merged = client.update(cart.clone(), &UpdateOptions::default(), append("")).await;
        assert_eq!(merged.unwrap().unwrap(), "ab");
        assert_eq!(client.group(cart.clone()).get("line").await.unwrap().unwrap().value, "c");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: waits 15 s for dead replicas"]
async fn an_update_that_read_no_replica_makes_a_sibling_but_does_not_delete() {
    let mut cluster = Cluster::start_with(5, &format!("partitions = 1\n{NO_EARLY_HINTS}")).await;
    let mut admin = AdminClient::connect(format!("http://{}", cluster.address(0))).await.unwrap();
    let located = admin.locate(LocateRequest { key: "any".into() }).await.unwrap().into_inner();
    let is_replica =
        |node: &usize| located.homes.iter().any(|it| it.name == format!("node-{node}"));
    let (replicas, others): (Vec<usize>, Vec<usize>) = (0..5).partition(is_replica);
    let cart = cluster.client_of(others[0]).group("cart/1");
    cart.set("milk", "1").await.unwrap();
    cluster.wait_without_hints().await;
    cluster.kill_at_once(&replicas);

    let mut stale = UpdateOptions::allowing_stale();
    // This outlasts the node's wait for the dead replicas.
    stale.timeout = Some(LONG);
    let is_alone =
        |status: &StatusResponse| status.members.iter().filter(|it| it.reachable).count() == 2;
    cluster.until(others[0], "aware of the dead", is_alone).await;
    let error = cart.update("milk", &stale, |_| None).await.unwrap_err();
    assert_eq!(error.reason(), "QUORUM_NOT_REACHED");
    cart.update("milk", &stale, |values| Some(format!("saw {}", values.len()).into()))
        .await
        .unwrap();

    cluster.start_nodes(replicas).await;
    wait_until(LONG, "the values are not siblings", async || {
        let Ok(Some(milk)) = cart.query(Query::all().all_siblings()).next().await else {
            return false;
        };
        milk.all.iter().map(|it| &it.value).eq(["saw 0", "1"])
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn items_and_page_tokens_survive_a_ring_change() {
    let mut cluster = Cluster::start_part(3, 5, Threads::Mixed, "").await;
    let names: Vec<String> = (0..12).map(|number| format!("inbox/{number}")).collect();
    let (client, mut tokens) = (cluster.client_of(0), Vec::new());
    for name in &names {
        let group = client.group(name.clone());
        fill(&group, &numbered(0..20)).await;
        tokens.push(token_after(&group, Query::all(), 5).await);
    }
    (3..5).for_each(|node| cluster.spawn(node));
    wait_until(LONG, "the ring does not change", async || {
        for name in &names {
            assert_eq!(sorts(&client.group(name.clone()), Query::all()).await, numbered(0..20));
        }
        let status = cluster.answer(0).await;
        let members = status.members.iter().filter(|member| member.home).count();
        members == 5 && status.change.is_some_and(|change| change.live.len() == 1)
    })
    .await;
    cluster.wait_ready().await;
    for (name, token) in names.into_iter().zip(tokens) {
        let group = cluster.client_of(4).group(name);
        assert_eq!(sorts(&group, Query::all().page_token(token)).await, numbered(5..20));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_and_a_salvage_restore_groups_into_another_partition_count() {
    let (mut source, dir) = (Cluster::start_with(3, SMALL).await, directory());
    let [backup, rescue] = ["backup", "rescue"].map(|it| dir.path().join(it).display().to_string());
    let names: Vec<String> = (0..10).map(|number| format!("inbox/{number}")).collect();
    source.kill(2);
    for name in &names {
        let group = source.client_of(0).group(name.clone());
        fill(&group, &numbered(0..50)).await;
        group.delete_range(Query::all().lt("0010")).await.unwrap();
    }
    coterie(&["backup", &backup, "--addr", &source.address(0)]).await.exits(0);
    source.kill_at_once(&[0, 1]);
    let [first, second] = [0, 1].map(|node| source.place(node).data.display().to_string());
    coterie(&["salvage", &first, &second, "--to", &rescue]).await.exits(0);
    drop(source);

    for (from, partitions) in [(&backup, 1_000), (&rescue, 7)] {
        let target = Cluster::start_with(1, &format!("partitions = {partitions}\n")).await;
        coterie(&["restore", from, "--addr", &target.address(0)]).await.exits(0);
        for name in &names {
            let group = target.client_of(0).group(name.clone());
            assert_eq!(sorts(&group, Query::all()).await, numbered(10..50));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_without_the_role_learns_nothing_of_a_group() {
    let (_turn, dir) = (turn::shared().await, directory());
    let mut plan = Plan::new(1, dir.path().to_owned(), 7400, Durability::Buffered).unwrap();
    (plan.first, plan.program, plan.secure) = (address(1), PROGRAM.into(), true);
    let mut cluster = Launcher::new(plan).unwrap();
    let (security, address) = (cluster.layout().security_dir(), cluster.address(0));
    for (user, role) in [("writer", "write:app/"), ("reader", "read:app/"), ("other", "read:web/")]
    {
        let dir = security.to_str().unwrap();
        coterie(&["security", "add-token", user, "--role", role, "--dir", dir]).await.exits(0);
    }
    cluster.spawn(0).unwrap();
    cluster.wait_ready(LONG).await.unwrap();
    let [writer, reader, other] = ["writer", "reader", "other"].map(|user| {
        let builder = Client::builder().ca_file(security.join("ca.crt"));
        let builder = builder.token_file(security.join(format!("clients/{user}.token")));
        builder.connect([&address]).unwrap()
    });
    let written = writer.group("app/1");
    wait_until(LONG, "no node", async || written.set("0000", "0000").await.is_ok()).await;
    fill(&written, &numbered(1..5)).await;
    let token = token_after(&reader.group("app/1"), Query::all(), 2).await;
    let continued = Query::all().page_token(token);

    let denied = refusal(&other.group("app/1"), Query::all()).await;
    let with_token = refusal(&other.group("app/1"), continued.clone()).await;
    let of_no_group = refusal(&other.group("app/2"), continued.clone()).await;
    assert_eq!([with_token.message(), of_no_group.message()], [denied.message(); 2]);
    for error in [
        denied,
        other.group("app/1").get("0000").await.unwrap_err(),
        refusal(&written, Query::all()).await,
        written.delete_range(Query::all()).await.unwrap_err(),
        reader.group("app/1").delete_range(Query::all()).await.unwrap_err(),
        reader.group("app/1").set("0000", "changed").await.unwrap_err(),
        writer.group("app").set("/1", "outside").await.unwrap_err(),
    ] {
        assert_eq!(error.reason(), "PERMISSION_DENIED", "{error}");
    }
    let error = refusal(&other.group("web/1"), continued).await;
    assert_says(error.message(), &["another group"]);
    assert_eq!(sorts(&reader.group("app/1"), Query::all()).await, numbered(0..5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_register_scan_with_a_whole_tag_needs_only_that_partition() {
    let mut cluster = Cluster::start_with(5, SMALL).await;
    let registers = cluster.client_of(0).registers();
    let tags: Vec<String> = (0..12).map(|number| format!("user:{{{number}}}:")).collect();
    for key in tags.iter().flat_map(|tag| [format!("{tag}a"), format!("{tag}b")]) {
        wait_until(LONG, "no registers", async || registers.set(key.clone(), "1").await.is_ok())
            .await;
    }
    cluster.kill_at_once(&[3, 4]);

    let url = format!("http://{}", cluster.address(0));
    let stub = RegistersClient::connect(url).await.unwrap();
    let count = async |prefix: &str| {
        let request =
            RegisterScanRequest { prefix: prefix.to_owned().into(), ..Default::default() };
        let (mut pages, mut count) = (stub.clone().scan(request).await?.into_inner(), 0);
        while let Some(page) = pages.message().await? {
            count += page.entries.len();
        }
        Ok::<_, tonic::Status>(count)
    };
    assert!(count("user:").await.is_err(), "some partition must lack a quorum");
    wait_until(LONG, "no tag can be scanned", async || {
        for tag in &tags {
            if let Ok(found) = count(tag).await {
                assert_eq!(found, 2);
                return true;
            }
        }
        false
    })
    .await;
}
