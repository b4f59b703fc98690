//! One node from its start to its end.

use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::ending::{ComesBack, Ending, Failed};
use super::ports::{PortError, Reserved, ReservedPort};
use super::shutdown_delay;
use super::start::{Node, Prepared};
use crate::config::Config;
use crate::config::budget::{Budget, Threads};
use crate::pool::Job;
use crate::ports;
use crate::ports::node::NodeApi;
use crate::ports::{http, redis};
use crate::server::handle::NodeHandle;
use crate::server::health::collector::LocalNode as _;
use crate::server::health::{
    availability, disk_watch, node_reports, peer_answers, readiness, rebuild_reports,
};
use crate::server::returning;
use crate::server::telemetry::hint_age;
use crate::telemetry::{self, TelemetryError};

/// Requests under way may end for so long after the node was told to stop.
const DRAIN_FOR: Duration = Duration::from_secs(5);
/// Calls that have been answered may close for so long.
const CLOSE_FOR: Duration = Duration::from_millis(500);
/// What is queued may take so long to reach the disk.
const STOP_FOR: Duration = Duration::from_secs(10);
/// Between two looks at requests under way: at the end only.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Runs a node until `shutdown`, or until it fails. Binds every port before anything is written
/// to disk.
///
/// # Errors
/// Why it could not start, or had to stop; each says what to do.
pub fn run_server(settings: &Config, shutdown: impl Future<Output = ()>) -> anyhow::Result<()> {
    let budget = Budget::claim(settings)?;
    let ports = Reserved::bind(&settings.listen, settings.redis.addresses())?;
    let data = data_runtime(budget.threads).context("starting the data path's threads")?;
    let mut shutdown = pin!(shutdown);
    // This first poll lets `shutdown` start to listen, so that a signal during the slow opening is not missed.
    let is_asked = data.block_on(async {
        tokio::select! {
            biased;
            () = &mut shutdown => true,
            () = std::future::ready(()) => false,
        }
    });
    if is_asked {
        return Ok(());
    }
    let prepared = telemetry::before_start(&settings.log, || Prepared::open(settings))?;
    // Health must answer even if the data path does not.
    let admin = Builder::new_multi_thread()
        .worker_threads(Threads::ADMIN)
        .max_blocking_threads(Threads::ADMIN_BLOCKING)
        .thread_name("admin")
        .enable_all()
        .build()
        .context("starting the admin threads")?;
    let result = data.block_on(live(settings, ports, prepared, &admin, shutdown));
    admin.shutdown_background();
    // Scans that still run hold the store; the process ends anyway.
    data.shutdown_timeout(CLOSE_FOR);
    result
}

/// With one request thread, the runtime uses the caller's. A multi-threaded runtime costs a fifth of the throughput
/// on a machine with two cores, so the budget chooses it only for more cores, unless `runtime.threads` is set.
fn data_runtime(threads: Threads) -> std::io::Result<Runtime> {
    let mut builder = match threads.requests {
        1 => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    if threads.requests > 1 {
        builder.worker_threads(threads.requests).thread_name("data");
    }
    builder.enable_all().max_blocking_threads(threads.scanners).build()
}

async fn live(
    settings: &Config,
    ports: Reserved,
    prepared: Prepared,
    admin: &Runtime,
    shutdown: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let id = prepared.node_id().to_string();
    let logs = {
        // Exports run on the admin threads, away from requests.
        let _admin = admin.enter();
        telemetry::init(settings, &id)
    };
    let logs = match logs {
        // Another node of this process has set up the log.
        Err(TelemetryError::Twice(_)) => None,
        logs => Some(logs?),
    };
    let traces = logs.as_ref().map_or_default(telemetry::Guard::traces);
    let node = Node::start(settings, prepared, ports.internal.listen()?, ports.gossip, traces)?;
    node.warm_up().await;
    // Together, so that a node whose probe says "ready" also accepts clients.
    let (client_port, admin_port) = (ports.client.listen(), ports.admin.listen());
    let redis = serve_redis(ports.redis, &node, settings);
    log_addresses(settings);

    let close = CancellationToken::new();
    let close_grpc = close.child_token();
    admin.spawn(peer_answers::answer_peers(node.handle.clone(), close.clone()).boxed());
    admin.spawn(availability::watch(node.handle.clone(), close.clone()).boxed());
    admin.spawn(hint_age::watch(node.handle.clone(), close.clone()).boxed());
    let reports = admin.spawn({
        let handle = node.handle.clone();
        async move { node_reports::supply(&handle, handle.switchboard()).await }.boxed()
    });
    let delivery = admin.spawn(returning::run(node.handle.clone()).boxed());
    let metrics = logs.as_ref().and_then(telemetry::Guard::metrics).map(|metrics| {
        let handle = node.handle.clone();
        admin.spawn(metrics.send(move || handle.metrics(), close.clone()).boxed())
    });
    let (handle, ending) = (node.handle.clone(), node.ending().clone());
    let upkeep = async move {
        tokio::join!(tidy_store(&handle), watch_disk(&handle, &ending));
    };
    let watch = admin.spawn(upkeep.boxed());
    let admin = admin.spawn(serve_admin(admin_port, &node, &close));
    let grpc = tokio::spawn(serve_grpc(client_port, &node, &close_grpc));
    until_told(&node, redis, shutdown).await;
    reports.abort();
    delivery.abort();
    // A node that has failed acknowledges nothing more, so it has nothing to drain.
    if !node.ending().has_failed() {
        tokio::select! {
            () = drain(&node, &close_grpc, settings.timeouts.replica) => {}
            () = node.ending().failed() => {}
        }
    }
    // The disk is watched during the drain. From here on, `stop` has its own time limit.
    watch.abort();
    let ending = node.ending().clone();
    stop(node).await;
    // Stopping the node has failed the requests that still waited. The ports now send those errors, and close.
    close.cancel();
    let closed = async {
        let _ = (grpc.await, admin.await);
        if let Some(metrics) = metrics {
            let _ = metrics.await;
        }
    };
    let _ = tokio::time::timeout(CLOSE_FOR, closed).await;
    let reason = ending.reason();
    if reason.is_none() {
        tracing::info!("stopped");
    }
    if let Some(logs) = logs {
        logs.flush().await;
    }
    match reason {
        Some(reason) if ending.comes_back() => Err(ComesBack(reason).into()),
        Some(reason) => Err(Failed(reason).into()),
        None => Ok(()),
    }
}

type Listening = Result<std::net::TcpListener, PortError>;

fn serve_admin(port: Listening, node: &Node, close: &CancellationToken) -> BoxFuture<'static, ()> {
    let (handle, closed) = (node.handle.clone(), close.clone().cancelled_owned());
    let server = async move {
        let hosts = http::Hosts::of(handle.settings());
        Ok(http::serve(hosts, TcpListener::from_std(port?)?, handle, closed).await?)
    };
    supervise("admin", server.boxed(), node.ending().clone(), close.clone()).boxed()
}

fn serve_grpc(port: Listening, node: &Node, close: &CancellationToken) -> BoxFuture<'static, ()> {
    let (handle, closed) = (node.handle.clone(), close.clone().cancelled_owned());
    let server = async move {
        let settings = ports::Settings::of(handle.settings());
        ports::grpc::serve(TcpListener::from_std(port?)?, handle, settings, closed).await;
        Ok(())
    };
    supervise("client", server.boxed(), node.ending().clone(), close.clone()).boxed()
}

/// Runs the server of a port. If it ends before `close` is cancelled, the node fails.
async fn supervise(
    port: &'static str,
    server: BoxFuture<'static, anyhow::Result<()>>,
    ending: Ending,
    close: CancellationToken,
) {
    let ended = server.await;
    if !close.is_cancelled() {
        let why = ended.err().map_or_else(|| "the server exited".into(), |it| format!("{it:#}"));
        ending.fail(format!("cannot serve the {port} port: {why}"));
    }
}

fn log_addresses(settings: &Config) {
    let [standalone, cluster] =
        settings.redis.addresses().map(|it| it.map(tracing::field::display));
    let listen = &settings.listen;
    tracing::info!(
        name = %settings.node.name, client = %listen.client, internal = %listen.internal,
        admin = %listen.admin, redis = standalone, redis_cluster = cluster,
        data = %settings.node.data.display(), "listening"
    );
}

/// A failure ends the node.
fn serve_redis(
    ports: [Option<ReservedPort>; 2],
    node: &Node,
    settings: &Config,
) -> Option<redis::Server> {
    let listen = |port: ReservedPort| anyhow::Ok(TcpListener::from_std(port.listen()?)?);
    let fail = |error| node.ending().fail(format!("cannot serve the Redis port: {error:#}"));
    let listeners = ports.map(|port| listen(port?).map_err(fail).ok());
    let is_open = listeners.iter().any(Option::is_some);
    is_open.then(|| redis::Server::start(listeners, node.handle.clone(), node.bus(), settings))
}

/// Waits until the node is told to stop, has left or must not go on, and then closes the Redis port.
async fn until_told(node: &Node, redis: Option<redis::Server>, shutdown: impl Future<Output = ()>) {
    let ready = tokio::spawn(readiness::watch(node.handle.clone()).boxed());
    let reports = tokio::spawn(rebuild_reports::collect(node.handle.clone()).boxed());
    let shutdown = async {
        shutdown.await;
        if node.handle.is_on_kubernetes() {
            shutdown_delay::wait(&node.handle, node.handle.pod_grace()).await;
        }
    };
    tokio::select! {
        () = shutdown => tracing::info!("stopping: no longer accepting requests"),
        () = node.ending().left() => {}
        () = node.ending().failed() => {}
    }
    ready.abort();
    reports.abort();
    // Before the node drains, because it then refuses the commands that the port has already read.
    if let Some(redis) = redis.filter(|_| !node.ending().has_failed()) {
        node.handle.collector().calls.announce_redis_closed(node.handle.outlet());
        redis.stop(DRAIN_FOR).await;
    }
}

/// Stops the node on a new thread. A disk that hangs must not keep the process from ending, and
/// hung scans may occupy the whole blocking pool.
async fn stop(node: Node) {
    let (ending, (done, stopped)) = (node.ending().clone(), oneshot::channel());
    let thread = std::thread::Builder::new().name("stop".into()).spawn(move || {
        node.stop();
        let _ = done.send(());
    });
    if let Err(error) = thread {
        return ending.fail(format!("cannot start a thread to close the store: {error}"));
    }
    match tokio::time::timeout(STOP_FOR, stopped).await {
        Ok(Ok(())) => {}
        Ok(Err(_)) => tracing::error!("shutdown failed"),
        Err(_) => ending.fail("the store did not close in time"),
    }
}

async fn tidy_store(handle: &NodeHandle) {
    loop {
        let handle = handle.clone();
        // What has panicked there is tried again.
        let tidy: Job = Box::new(move || handle.tidy_store());
        let _ = tokio::task::spawn_blocking(tidy).await;
        tokio::time::sleep(disk_watch::CHECK_EVERY).await;
    }
}

/// Fails the node if its disk hangs. The data path may wait for that disk too, and then never starts the shutdown. So
/// this exits the process, unless the shutdown has aborted the task by then.
async fn watch_disk(handle: &NodeHandle, ending: &Ending) {
    loop {
        tokio::time::sleep(disk_watch::CHECK_EVERY).await;
        if let Some(why) = handle.check_disk() {
            ending.fail(why);
            tokio::time::sleep(DRAIN_FOR + STOP_FOR).await;
            std::process::exit(1);
        }
    }
}

/// Refuses new requests and finishes those in flight, within [`DRAIN_FOR`].
///
/// A forwarded write that gets no reply has an unknown outcome. The node therefore stays until its peers
/// have stopped forwarding, and then for `linger`, in which its last refusals and votes are sent.
async fn drain(node: &Node, close_grpc: &CancellationToken, linger: Duration) {
    let deadline = Instant::now() + DRAIN_FOR;
    node.drain();
    while let left @ 1.. = node.handle.in_flight() {
        if Instant::now() > deadline {
            return tracing::warn!(left, "aborting requests that are still running");
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    // Clients would only be refused meanwhile, so they are sent to other nodes now.
    close_grpc.cancel();
    while node.awaits_peers() {
        if Instant::now() > deadline {
            return tracing::warn!("stopping although a connected peer does not respond");
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    if node.has_peers() {
        tokio::time::sleep_until(deadline.min(Instant::now() + linger).into()).await;
    }
}
