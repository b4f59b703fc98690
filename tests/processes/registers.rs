//! Registers as an application sees them, through the Rust client.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coterie::client::registers::{Change, Condition, Register, Registers};
use coterie::client::{Client, Error, Options};
use coterie::proto::register_condition::{Counter, Kind};
use coterie::proto::registers_client::RegistersClient;
use coterie::proto::{RegisterCondition, RegisterIncrementRequest};
use coterie_cli::harness::cluster::{Cluster as Launcher, Durability, Plan};
use futures_util::future::join_all;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::cluster::{Cluster, address, directory};
use crate::common::wait_until;
use crate::process::{PROGRAM, Signal, coterie};
use crate::turn;

const LONG: Duration = Duration::from_secs(60);
/// Enough keys that each node is the proposer of some.
const KEYS: usize = 8;

fn patient() -> Options {
    Options { timeout: Duration::from_secs(20), ..Options::default() }
}

/// The registers, once every node serves them.
async fn ready(cluster: &Cluster) -> Registers {
    for node in 0..cluster.size() {
        let registers = cluster.client_of(node).registers();
        wait_until(LONG, "no registers", async || registers.get("k").await.is_ok()).await;
    }
    cluster.client(patient()).registers()
}

fn text(register: Option<&Register>) -> &str {
    register.map_or("", |it| std::str::from_utf8(&it.value).unwrap())
}

#[track_caller]
fn assert_refused(error: &Error, reason: &str) {
    assert_eq!((error.reason(), error.outcome_is_known()), (reason, true), "{error}");
}

/// Tasks that each repeat a step until they are stopped.
#[derive(Default)]
struct Workers {
    tasks: JoinSet<()>,
    steps: Vec<Arc<AtomicU64>>,
    stop: CancellationToken,
}

impl Workers {
    /// `step` gets its number, which starts at 1.
    fn spawn<F: Future<Output = ()> + Send>(&mut self, step: impl Fn(u64) -> F + Send + 'static) {
        let (steps, stop) = (Arc::new(AtomicU64::new(0)), self.stop.clone());
        self.steps.push(steps.clone());
        self.tasks.spawn(async move {
            while !stop.is_cancelled() {
                let running = step(steps.load(Relaxed) + 1);
                running.await;
                steps.fetch_add(1, Relaxed);
            }
        });
    }

    /// Waits until each has made a few more steps.
    async fn progress(&mut self) {
        let goals: Vec<u64> = self.steps.iter().map(|it| it.load(Relaxed) + 3).collect();
        wait_until(LONG, "the workers are stuck", async || {
            assert!(self.tasks.try_join_next().is_none(), "a worker has failed");
            self.steps.iter().zip(&goals).all(|(steps, goal)| steps.load(Relaxed) >= *goal)
        })
        .await;
    }

    /// Returns the steps of each.
    async fn stop(self) -> Vec<u64> {
        self.stop.cancel();
        self.tasks.join_all().await;
        self.steps.iter().map(|it| it.load(Relaxed)).collect()
    }
}

/// A TCP load balancer without health checks. It accepts a connection before it has a backend.
async fn balancer(backends: Vec<String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        for backend in backends.into_iter().cycle() {
            let (mut front, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let mut back = TcpStream::connect(backend).await?;
                front.set_nodelay(true).and(back.set_nodelay(true))?;
                tokio::io::copy_bidirectional(&mut front, &mut back).await
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: restarts every node under load"]
async fn a_rolling_restart_fails_no_increment_even_behind_a_load_balancer() {
    let mut cluster = Cluster::start(3).await;
    let direct = ready(&cluster).await;
    let pinned = Options { pinned: true, ..patient() };
    let balanced = Client::connect([balancer(cluster.addresses()).await], pinned).unwrap();
    let mut workers = Workers::default();
    for key in 0..KEYS {
        for registers in [direct.clone(), balanced.registers()] {
            workers.spawn(move |_| {
                let increment = registers.increment(key.to_string(), 1);
                async move { assert!(increment.await.unwrap().succeeded) }
            });
        }
    }
    for node in 0..3 {
        workers.progress().await;
        let mut process = cluster.take(node);
        process.signal(Signal::TERM).unwrap();
        assert!(process.end_within(LONG).await.unwrap().success());
        workers.progress().await;
        cluster.start_nodes([node]).await;
    }
    for (key, steps) in workers.stop().await.chunks(2).enumerate() {
        let counter = direct.get(key.to_string()).await.unwrap();
        assert_eq!(text(counter.as_ref()), (steps[0] + steps[1]).to_string());
    }
}

/// Appends `item` once. It looks for the item first, so it can be repeated after any error.
async fn append(registers: Registers, key: String, item: String) {
    let mut is_in_doubt = false;
    loop {
        let updated = registers.update(key.clone(), |list| {
            if text(list).contains(&item) {
                assert!(is_in_doubt, "{item} was applied although its outcome was known");
                return Change::Keep;
            }
            Change::set(format!("{}{item}", text(list)))
        });
        match updated.await {
            Ok(_) => return,
            Err(error) => is_in_doubt |= !error.outcome_is_known(),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increments_and_updates_are_applied_once_through_a_kill_and_survive_a_full_restart() {
    let mut cluster = Cluster::start(3).await;
    let (registers, mut workers) = (ready(&cluster).await, Workers::default());
    let (sums, unknown) = (Arc::new(Mutex::new(BTreeSet::new())), Arc::new(AtomicU64::new(0)));
    for worker in 0..KEYS {
        let (registers, key) = (registers.clone(), format!("list/{}", worker / 2));
        workers.spawn(move |step| {
            append(registers.clone(), key.clone(), format!("[{worker}.{step}]"))
        });
    }
    for _ in 0..4 {
        let (registers, sums, unknown) = (registers.clone(), sums.clone(), unknown.clone());
        workers.spawn(move |_| {
            let (increment, sums) = (registers.increment("counter", 1), sums.clone());
            let unknown = unknown.clone();
            async move {
                match increment.await {
                    Ok(it) => assert!(sums.lock().unwrap().insert(it.integer().unwrap())),
                    Err(error) => {
                        _ = unknown.fetch_add((!error.outcome_is_known()).into(), Relaxed);
                    }
                }
            }
        });
    }
    for node in [0, 1] {
        workers.progress().await;
        cluster.kill(node);
        workers.progress().await;
        cluster.start_nodes([node]).await;
    }
    let steps = workers.stop().await;
    cluster.kill_at_once(&[0, 1, 2]);
    cluster.start_nodes(0..3).await;

    let total: u64 = text(registers.get("counter").await.unwrap().as_ref()).parse().unwrap();
    let (acknowledged, unknown) = (sums.lock().unwrap().len() as u64, unknown.load(Relaxed));
    assert!((acknowledged..=acknowledged + unknown).contains(&total), "{total} of {acknowledged}");
    let (mut scan, mut items) = (registers.scan("list/"), 0);
    while let Some(page) = scan.next().await.unwrap() {
        items +=
            page.iter().map(|it| it.value.split(|byte| *byte == b']').count() - 1).sum::<usize>();
    }
    assert_eq!(items as u64, steps[..KEYS].iter().sum::<u64>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_locks_and_watches_work_until_the_majority_is_gone() {
    let mut cluster = Cluster::start(3).await;
    let registers = ready(&cluster).await;
    a_claim_has_one_winner(&registers).await;
    assert_eq!(cluster.client(patient()).get("claim").await.unwrap(), None);
    refused_writes_change_nothing(&registers).await;
    an_update_creates_keeps_the_ttl_and_deletes(&registers).await;
    a_watch_wakes_on_a_change_a_delete_and_an_expiry(&registers).await;
    a_lock_has_one_holder_and_rising_tokens(&registers).await;

    let survivor = cluster.client_of(0).registers().with_timeout(Duration::from_secs(2));
    let lock = survivor.lock("lock", Duration::from_secs(3), LONG).await.unwrap().unwrap();
    let kill = async {
        sleep(Duration::from_millis(100)).await;
        cluster.kill_at_once(&[1, 2]);
    };
    let (watched, ()) = tokio::join!(survivor.watch("absent", 0, Duration::from_secs(5)), kill);
    assert_refused(&watched.unwrap_err(), "QUORUM_NOT_REACHED");
    assert_refused(&survivor.increment("never", 1).await.unwrap_err(), "QUORUM_NOT_REACHED");
    assert!(!lock.is_held());
    cluster.start_nodes([1, 2]).await;
    assert_eq!(registers.get("never").await.unwrap(), None);
    assert!(!lock.release().await.unwrap());
}

async fn a_claim_has_one_winner(registers: &Registers) {
    let claim = |name: u8| registers.set("claim", vec![name]).when(Condition::Absent).into_future();
    let outcomes: Vec<_> =
        join_all((0..12).map(claim)).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(outcomes.iter().filter(|it| it.succeeded).count(), 1);
    let winner = registers.get("claim").await.unwrap();
    assert!(outcomes.iter().all(|it| it.register == winner), "the losers learn who has won");
}

async fn refused_writes_change_nothing(registers: &Registers) {
    for (value, reason) in [(i64::MAX.to_string(), "OVERFLOW"), ("1.5".into(), "NOT_AN_INTEGER")] {
        let before = registers.set("number", value).await.unwrap().register;
        assert_refused(&registers.increment("number", 1).await.unwrap_err(), reason);
        for (bytes, reason) in [((1 << 20) + 1, "INVALID_REQUEST"), (16 << 20, "REQUEST_TOO_LARGE")]
        {
            assert_refused(&registers.set("number", vec![0; bytes]).await.unwrap_err(), reason);
        }
        assert_eq!(registers.get("number").await.unwrap(), before);
    }
}

async fn an_update_creates_keeps_the_ttl_and_deletes(registers: &Registers) {
    let update = async |change: Change| registers.update("u", |_| change.clone()).await.unwrap();
    assert_eq!(update(Change::Delete).await, None);
    update(Change::SetWithTtl("a".into(), LONG * 10)).await;
    let updated = update(Change::set("b")).await.unwrap();
    assert!(updated.value == "b" && updated.ttl.is_some_and(|ttl| ttl > LONG), "{updated:?}");
    assert_eq!(update(Change::Keep).await.unwrap().version, updated.version);
    assert_eq!((update(Change::Delete).await, registers.get("u").await.unwrap()), (None, None));
}

async fn a_watch_wakes_on_a_change_a_delete_and_an_expiry(registers: &Registers) {
    let short = Duration::from_millis(100);
    assert_eq!(registers.watch("w", 0, short).await.unwrap(), None);
    let mut version = 0;
    for (write, expected) in [
        (registers.set("w", "a"), "a"),
        (registers.set("w", "b").when(Condition::Present), "b"),
        (registers.delete("w").when(Condition::Value("b".into())), ""),
    ] {
        let later = async {
            sleep(short).await;
            write.await.unwrap()
        };
        let (watched, written) = tokio::join!(registers.watch("w", version, LONG), later);
        assert_eq!(watched.unwrap(), written.register);
        assert_eq!(text(written.register.as_ref()), expected);
        version = written.register.map_or(0, |it| it.version);
    }
    let expiring = registers.set("w", "c").ttl(short * 3).await.unwrap().register.unwrap();
    let watched = timeout(LONG / 2, registers.watch("w", expiring.version, LONG)).await;
    assert_eq!(watched.unwrap().unwrap(), None);
}

async fn a_lock_has_one_holder_and_rising_tokens(registers: &Registers) {
    let events = Mutex::new(Vec::new());
    let work = async || {
        let lock = registers.lock("lock", LONG, Duration::MAX).await.unwrap().unwrap();
        events.lock().unwrap().push(lock.token());
        assert!(registers.lock("lock", LONG, Duration::ZERO).await.unwrap().is_none());
        events.lock().unwrap().push(lock.token());
        assert!(lock.release().await.unwrap());
    };
    join_all((0..6).map(|_| work())).await;
    let mut events = events.into_inner().unwrap();
    assert!(events.is_sorted(), "{events:?}");
    events.dedup();
    assert_eq!(events.len(), 6);

    let ttl = Duration::from_secs(2);
    let renewed = registers.lock("lock", ttl, LONG).await.unwrap().unwrap();
    assert!(registers.lock("lock", LONG, ttl * 5 / 4).await.unwrap().is_none());
    assert!(renewed.is_held());
    registers.delete("lock").await.unwrap();
    let next = registers.lock("lock", LONG * 10, Duration::ZERO).await.unwrap().unwrap();
    timeout(ttl, renewed.lost()).await.unwrap();
    assert!(!renewed.release().await.unwrap());
    assert_eq!(registers.get("lock").await.unwrap().unwrap().version, next.token());
    // The next holder relies on this release.
    drop(next);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn roles_cover_prefixes_and_a_user_who_cannot_read_learns_no_state() {
    let (_turn, dir) = (turn::shared().await, directory());
    let mut plan = Plan::new(1, dir.path().to_owned(), 7400, Durability::Buffered).unwrap();
    (plan.first, plan.program, plan.secure) = (address(1), PROGRAM.into(), true);
    let mut cluster = Launcher::new(plan).unwrap();
    let (security, address) = (cluster.layout().security_dir(), cluster.address(0));
    for (user, role) in [("writer", "write:app/"), ("reader", "read:app/")] {
        let dir = security.to_str().unwrap();
        coterie(&["security", "add-token", user, "--role", role, "--dir", dir]).await.exits(0);
    }
    cluster.spawn(0).unwrap();
    cluster.wait_ready(LONG).await.unwrap();
    let [writer, reader] = ["writer", "reader"].map(|user| {
        let builder = Client::builder().options(patient()).ca_file(security.join("ca.crt"));
        let builder = builder.token_file(security.join(format!("clients/{user}.token")));
        builder.connect([&address]).unwrap().registers()
    });
    wait_until(LONG, "no registers", async || writer.set("app/k", "1").await.is_ok()).await;

    let mut errors = vec![
        writer.get("app/k").await.unwrap_err(),
        writer.watch("app/k", 0, LONG).await.unwrap_err(),
        writer.scan("app/").next().await.unwrap_err(),
        reader.get("other").await.unwrap_err(),
        reader.scan("").next().await.unwrap_err(),
    ];
    for write in [
        writer.set("app/k", "2").when(Condition::Absent),
        writer.set("app/k", "2").keep_ttl(),
        writer.delete("app/k").when(Condition::Value("1".into())),
        writer.increment("app/k", 0),
        writer.expire("app/k", None),
        writer.set("other", "2"),
        reader.set("app/k", "2"),
    ] {
        errors.push(write.await.unwrap_err());
    }
    errors.iter().for_each(|error| assert_refused(error, "PERMISSION_DENIED"));
    assert_eq!(text(reader.get("app/k").await.unwrap().as_ref()), "1");
    let existing = writer.delete("app/k").await.unwrap();
    assert_eq!(existing, writer.delete("app/k").await.unwrap());
    assert_eq!(reader.get("app/k").await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stock_client_bounds_a_counter_with_a_condition() {
    let cluster = Cluster::start(3).await;
    let registers = ready(&cluster).await;
    registers.set("seats", "5").await.unwrap();
    registers.set("text", "five").await.unwrap();
    let take = async |node: usize, key: &'static str, at_least, at_most| {
        let url = format!("http://{}", cluster.address(node));
        let kind = Some(Kind::Counter(Counter { at_least, at_most }));
        let condition = Some(RegisterCondition { kind });
        let request = RegisterIncrementRequest {
            key: key.into(),
            delta: -1,
            ttl_ms: 0,
            condition,
            ..Default::default()
        };
        let mut request = tonic::Request::new(request);
        request.set_timeout(LONG);
        let answer = RegistersClient::connect(url).await.unwrap().increment(request).await;
        answer.map(|it| it.into_inner().succeeded).map_err(|status| status.code())
    };
    let taken = join_all((0..12).map(|turn| take(turn % 3, "seats", Some(1), None))).await;
    let count = |succeeded| taken.iter().filter(|it| **it == Ok(succeeded)).count();
    assert_eq!([count(true), count(false)], [5, 7], "{taken:?}");
    assert_eq!(text(registers.get("seats").await.unwrap().as_ref()), "0");
    assert_eq!(take(0, "absent", None, Some(-1)).await, Ok(false));
    assert_eq!(take(0, "absent", None, Some(0)).await, Ok(true));
    assert_eq!(take(0, "text", Some(1), None).await, Err(tonic::Code::FailedPrecondition));
    assert_eq!(take(0, "seats", None, None).await, Err(tonic::Code::InvalidArgument));
}
