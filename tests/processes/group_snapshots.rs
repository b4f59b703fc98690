//! Register groups as queries, backups and restores see them, and steps on ranges and counters.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coterie::client::Options;
use coterie::client::registers::{Change, Condition, Group, Query, Registers, Step};
use coterie::proto::RegisterScanRequest;
use coterie::proto::registers_client::RegistersClient;
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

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
    // A proposer reads 4 MiB at a time.
    let bank = Bank::open(&registers, "bank", 300, 20_000).await;
    let backup = cluster.dir().join("backup").display().to_string();
    bank.busy(async {
        for _ in 0..5 {
            assert_eq!(bank.amounts().await.iter().sum::<i64>(), 30_000);
        }
        run(&cluster, &["backup", &backup]).await.exits(0);
        for command in ["query", "scan"] {
            let said = run(&cluster, &["register", command, "bank"]).await.exits(0);
            let values = said.out.lines().map(|line| line.split('\t').nth(1).unwrap());
            // TSV escapes a padded negative amount like a formula.
            let values = values.map(|it| it.trim_prefix('\\'));
            assert_eq!(values.map(|it| amount(it.as_bytes())).sum::<i64>(), 30_000);
        }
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
async fn a_query_keeps_its_instant_until_its_snapshot_is_lost_and_then_fails() {
    let mut cluster = Cluster::start(1).await;
    let registers = cluster.client(Options { timeout: LONG, ..Options::default() }).registers();
    let bank = Bank::open(&registers, "large", 100, 50_000).await;
    let queries = [Query::all(), Query::all(), Query::all().allow_torn()];
    let [mut kept, mut lost, mut torn] = queries.map(|it| bank.group.query(it));
    for items in [&mut kept, &mut lost, &mut torn] {
        items.next_page().await.unwrap();
    }
    bank.transfer(1).await;
    assert_eq!(amount(&kept.collect().await.unwrap().last().unwrap().value), 100);

    cluster.restart(0).await;
    assert_eq!(lost.collect().await.unwrap_err().reason(), "GROUP_CHANGED");
    assert_eq!(amount(&torn.collect().await.unwrap().last().unwrap().value), 101);
    assert!(torn.has_changed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_after_a_limit_shows_the_writes_before_it() {
    let (_cluster, registers) = start().await;
    let bank = Bank::open(&registers, "paged", 3, 0).await;
    let mut first = bank.group.query(Query::all().limit(2));
    first.collect().await.unwrap();
    bank.transfer(1).await;
    let mut rest = bank.group.query(Query::all().page_token(first.page_token().unwrap()));
    assert_eq!(amount(&rest.collect().await.unwrap()[0].value), 101);
}

/// Forwards connections to a node. Once, after 1 MB from the node, it sends on `stalled`, and then breaks that
/// connection when the receiver of that message drops it.
async fn stalling_proxy(node: String, stalled: oneshot::Sender<oneshot::Sender<()>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, stalled) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(Some(stalled))));
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let Ok(mut node) = TcpStream::connect(&node).await else { continue };
            let stalled = stalled.clone();
            tokio::spawn(async move {
                let ((mut requests, mut to_client), (mut replies, mut to_node)) =
                    (client.split(), node.split());
                let reply = async {
                    copy(&mut (&mut replies).take(1_000_000), &mut to_client).await.ok();
                    let stalled = stalled.lock().unwrap().take();
                    let Some(stalled) = stalled else {
                        return drop(copy(&mut replies, &mut to_client).await);
                    };
                    let (resume, resumed) = oneshot::channel();
                    stalled.send(resume).unwrap();
                    resumed.await.ok();
                };
                tokio::select! {
                    _ = copy(&mut requests, &mut to_node) => {}
                    () = reply => {}
                }
            });
        }
    });
    address.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_lost_snapshot_a_backup_starts_over_and_an_export_fails() {
    let mut cluster = Cluster::start(1).await;
    let registers = cluster.client(Options { timeout: LONG, ..Options::default() }).registers();
    let bank = Bank::open(&registers, "large", 100, 50_000).await;
    let path = |name: &str| cluster.dir().join(name).display().to_string();
    let (backup, export) = (path("backup"), path("export.ndjson"));
    std::fs::write(&export, "earlier").unwrap();
    for (command, code, amount) in
        [(&["export", &export, "--overwrite"][..], 8, 1), (&["backup", &backup][..], 0, 2)]
    {
        let (stalled, stall) = oneshot::channel();
        let proxy = stalling_proxy(cluster.address(0), stalled).await;
        let words = [command, &["--addr", &proxy, "--pinned"]].concat();
        let interrupt = async {
            let _resume = stall.await.unwrap();
            // The node has read ahead of the client, so it no longer covers the client's position.
            bank.transfer(amount).await;
        };
        tokio::join!(coterie(&words), interrupt).0.exits(code);
    }
    assert_eq!(std::fs::read_to_string(&export).unwrap(), "earlier");
    cluster.assert_running();
    bank.transfer(3).await;
    run(&cluster, &["restore", &backup, "--overwrite"]).await.exits(0);
    let amounts = bank.amounts().await;
    assert_eq!((amounts.len(), amounts[0], amounts[99]), (100, 98, 102));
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
