//! Register groups as queries, backups and restores see them, and steps on ranges and counters.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use coterie::client::Options;
use coterie::client::registers::{Change, Condition, Group, Query, Registers, Step};
use coterie::proto::RegisterScanRequest;
use coterie::proto::registers_client::RegistersClient;
use futures_util::future::join_all;

use crate::cluster::Cluster;
use crate::common::wait_until;
use crate::process::{Said, coterie};

const LONG: Duration = Duration::from_secs(60);

async fn start() -> (Cluster, Registers) {
    let cluster = Cluster::start(3).await;
    for node in 0..cluster.size() {
        let group = cluster.client_of(node).registers().group("ready");
        wait_until(LONG, "no ranges", async || group.delete_range(Query::all()).await.is_ok())
            .await;
    }
    let registers = cluster.client(Options { timeout: LONG, ..Options::default() }).registers();
    (cluster, registers)
}

async fn run(cluster: &Cluster, words: &[&str]) -> Said {
    coterie(&[words, &["--addr", &cluster.address(0)]].concat()).await
}

fn amount(value: &[u8]) -> i64 {
    str::from_utf8(value).unwrap().trim().parse().unwrap()
}

/// Accounts of `bytes` each, which start at 100.
struct Bank {
    group: Group,
    accounts: i64,
    bytes: usize,
}

impl Bank {
    async fn open(registers: &Registers, name: &'static str, accounts: i64, bytes: usize) -> Self {
        let bank = Self { group: registers.group(name), accounts, bytes };
        for chunk in (0..accounts).collect::<Vec<_>>().chunks(50) {
            bank.group.transact(chunk.iter().map(|it| bank.set(*it, 100))).await.unwrap();
        }
        bank
    }

    fn set(&self, account: i64, amount: i64) -> Step {
        Step::set(format!("{account:03}"), amount.to_string() + &" ".repeat(self.bytes))
    }

    async fn transfer(&self, amount: i64) {
        let steps = [self.set(0, 100 - amount), self.set(self.accounts - 1, 100 + amount)];
        self.group.transact(steps).await.unwrap();
    }

    async fn amounts(&self) -> Vec<i64> {
        let items = self.group.query(Query::all()).collect().await.unwrap();
        items.iter().map(|it| amount(&it.value)).collect()
    }

    /// Transfers without pause until `work` ends.
    async fn busy<T>(&self, work: impl Future<Output = T>) -> T {
        let is_done = AtomicBool::new(false);
        let write = async {
            for amount in (1..i64::MAX).take_while(|_| !is_done.load(Relaxed)) {
                self.transfer(amount).await;
            }
        };
        let work = async { (work.await, is_done.store(true, Relaxed)).0 };
        tokio::join!(write, work).1
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_group_is_queried_and_backed_up_at_one_instant() {
    let (cluster, registers) = start().await;
    let bank = Bank::open(&registers, "bank", 300, 10_000).await;
    let backup = cluster.dir().join("backup").display().to_string();
    bank.busy(async {
        for _ in 0..5 {
            assert_eq!(bank.amounts().await.iter().sum::<i64>(), 30_000);
        }
        run(&cluster, &["backup", &backup]).await.exits(0);
        // A stock client does not reopen a scan whose last token is not empty.
        let mut stock =
            RegistersClient::connect(format!("http://{}", cluster.address(0))).await.unwrap();
        for _ in 0..5 {
            let request = RegisterScanRequest { prefix: "bank{bank}".into(), ..Default::default() };
            let mut stream = stock.scan(request).await.unwrap().into_inner();
            let (mut entries, mut token) = (Vec::new(), None);
            while let Some(page) = stream.message().await.unwrap() {
                entries.extend(page.entries);
                token = Some(page.page_token);
            }
            assert_eq!((entries.len(), token.unwrap().len()), (300, 0));
            assert_eq!(entries.iter().map(|it| amount(&it.value)).sum::<i64>(), 30_000);
        }
    })
    .await;
    bank.group.set("newer", "7").await.unwrap();
    run(&cluster, &["restore", &backup, "--overwrite"]).await.exits(0);
    assert_eq!(bank.amounts().await.iter().sum::<i64>(), 30_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_completes_a_group_or_leaves_it_alone_at_any_size() {
    let (cluster, registers) = start().await;
    let banks = [
        Bank::open(&registers, "small", 3, 0).await,
        Bank::open(&registers, "large", 100, 50_000).await,
    ];
    let backup = cluster.dir().join("backup").display().to_string();
    run(&cluster, &["backup", &backup]).await.exits(0);
    for bank in &banks {
        let whole = vec![100; usize::try_from(bank.accounts).unwrap()];
        let restore = async |mode, code| {
            run(&cluster, &["restore", &backup, mode]).await.exits(code);
            bank.amounts().await
        };
        bank.group.delete("001").await.unwrap();
        assert_eq!(restore("--missing-only", 0).await, whole);
        bank.group.transact([Step::delete("001"), bank.set(2, 200)]).await.unwrap();
        let changed = bank.amounts().await;
        assert_eq!(restore("--missing-only", 6).await, changed);
        bank.group.transact([bank.set(2, 100), bank.set(999, 100)]).await.unwrap();
        let changed = bank.group.count(Query::all()).await.unwrap();
        assert_eq!(restore("--missing-only", 6).await.len() as u64, changed);
        assert_eq!(restore("--overwrite", 0).await, whole);
        assert_eq!(bank.group.get("999").await.unwrap(), None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_between_the_pages_of_a_large_group_is_reported() {
    let (cluster, registers) = start().await;
    let bank = Bank::open(&registers, "large", 100, 50_000).await;
    assert_eq!(bank.group.query(Query::all()).collect().await.unwrap().len(), 100);
    let mut pages = [Query::all().allow_torn(), Query::all()].map(|it| bank.group.query(it));
    for items in &mut pages {
        items.next_page().await.unwrap();
    }
    bank.transfer(1).await;
    pages[0].collect().await.unwrap();
    assert!(pages[0].has_changed());
    assert_eq!(pages[1].collect().await.unwrap_err().reason(), "GROUP_CHANGED");
    for (command, code) in [("query", 1), ("scan", 8)] {
        let fails =
            async || run(&cluster, &["register", command, "large"]).await.code == Some(code);
        bank.busy(wait_until(LONG, "no read has noticed a transfer", fails)).await;
        let warns = async || {
            let said = run(&cluster, &["register", command, "large", "--allow-torn"]).await;
            said.exits(0).err.contains("half of a transaction")
        };
        bank.busy(wait_until(LONG, "no read has warned of a transfer", warns)).await;
    }

    let backup = |number: u32| cluster.dir().join(format!("backup-{number}")).display().to_string();
    let attempts = std::cell::Cell::new(0);
    let is_named = async || {
        run(&cluster, &["backup", &backup(attempts.replace(attempts.get() + 1))]).await.code
            == Some(8)
    };
    bank.busy(wait_until(LONG, "no backup has noticed a transfer", is_named)).await;
    let is_noticed =
        async || run(&cluster, &["export", &(backup(0) + ".ndjson")]).await.code == Some(8);
    bank.busy(wait_until(LONG, "no export has noticed a transfer", is_noticed)).await;
    let manifest = std::fs::read_to_string(backup(attempts.get() - 1) + "/manifest.json").unwrap();
    assert!(manifest.contains("half of a transaction: large"), "{manifest}");
    let torn = backup(attempts.get() - 1);
    run(&cluster, &["backup", &torn, "--verify"]).await.exits(8);
    run(&cluster, &["restore", &torn, "--overwrite"]).await.exits(8);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orders_need_one_attempt_each_and_ranges_guard_a_transaction() {
    let (_cluster, registers) = start().await;
    let shop = registers.group("shop");
    shop.set("stock", "50").await.unwrap();
    let order = async |number: u32| {
        let take = Step::increment("stock", -1).when(Condition::AtLeast(1));
        shop.transact([take, Step::set(format!("order/{number}"), "")]).await.unwrap().succeeded
    };
    assert_eq!(join_all((0..60).map(order)).await.iter().filter(|it| **it).count(), 50);
    let limited = || registers.increment("plain", 2).when(Condition::AtMost(1));
    assert_eq!(
        [limited().await.unwrap().succeeded, limited().await.unwrap().succeeded],
        [true, false]
    );

    let orders = || Query::all().prefix("order/");
    let version = async || {
        let mut items = shop.query(orders());
        items.collect().await.unwrap();
        Step::require_unchanged(items.range_version().unwrap())
    };
    let stale = version().await;
    shop.set("order/late", "").await.unwrap();
    for guard in [stale, Step::require_empty(orders())] {
        let outcome = shop.transact([guard, Step::delete_range(orders())]).await.unwrap();
        assert!(!outcome.succeeded && outcome.steps[0].condition_failed);
    }
    let outcome = shop.transact([Step::delete_range(orders()), version().await]).await.unwrap();
    assert_eq!(outcome.steps[0].deleted_items, 51);
    assert!(shop.transact([Step::require_empty(orders())]).await.unwrap().succeeded);

    let add = |items: &[Option<coterie::client::registers::Register>]| {
        let longer = [&items[0].as_ref().unwrap().value[..], b"1"].concat();
        vec![Change::set(longer.clone()), Change::set(longer)]
    };
    join_all((0..5).map(|_| shop.update_items(["stock", "copy"], add))).await;
    assert_eq!(shop.get("copy").await.unwrap().unwrap().value, "011111");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_transactions_are_admitted_by_the_size_that_they_announce() {
    let settings = "[memory]\nbudget = \"128MiB\"\n[timeouts]\nrequest = \"60s\"\n";
    let cluster = Cluster::start_with(1, settings).await;
    let options = Options { attempts: 1, timeout: Duration::from_secs(1), ..Options::default() };
    let group = cluster.client(options).registers().group("group");
    let write = async |bytes: usize| group.transact([Step::set("item", vec![7; bytes])]).await;
    wait_until(LONG, "no transactions", async || write(500_000).await.is_ok()).await;

    let socket = tokio::net::TcpStream::connect(cluster.address(0)).await.unwrap();
    let (channel, connection) = h2::client::handshake(socket).await.unwrap();
    let connection = tokio::spawn(connection);
    let mut begun = Vec::new();
    for _ in 0..4 {
        let request = axum::http::Request::post("http://node/coterie.v1.RegisterGroups/Transact")
            .header("content-type", "application/grpc");
        let mut channel = channel.clone().ready().await.unwrap();
        let mut call = channel.send_request(request.body(()).unwrap(), false).unwrap();
        // A busy connection has room for only one byte at first.
        call.1.send_data(vec![0].into(), false).unwrap();
        call.1.send_data((4_u32 << 20).to_be_bytes().to_vec().into(), false).unwrap();
        begun.push(call);
    }
    // Its answer follows the four on their connection, so they have filled the pool before a write looks.
    let request = axum::http::Request::post("http://node/coterie.v1.RegisterGroups/Transact");
    let mut channel = channel.ready().await.unwrap();
    channel.send_request(request.body(()).unwrap(), true).unwrap().0.await.unwrap();
    let is_refused =
        async || write(500_000).await.is_err_and(|it| it.to_string().contains("of transactions"));
    wait_until(LONG, "the announced sizes take no room", is_refused).await;
    wait_until(LONG, "a small transaction is refused", async || write(100).await.is_ok()).await;
    connection.abort();
    wait_until(LONG, "the room is not returned", async || write(500_000).await.is_ok()).await;
}
