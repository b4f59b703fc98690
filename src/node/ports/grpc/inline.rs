//! Runs the small calls of a connection on the connection's own task.
//!
//! With a task for each call, the threads of a runtime share out the calls that arrived together. Each
//! thread then wakes the writers for its own call, so that every message and every response gets its
//! own TCP segment. On one task, the calls start and finish together, and so do their writes.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use coterie_base::sync::lock;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::task::AtomicWaker;
use tokio::task::coop;

/// How often the calls and their connection are polled in a row before other tasks get their turn.
const ROUNDS_MAX: usize = 4;

/// Starts the calls of one connection.
#[derive(Clone, Default)]
pub(crate) struct Executor(Arc<Mutex<Accepted>>);

#[derive(Default)]
struct Accepted {
    is_next_small: bool,
    small: Vec<BoxFuture<'static, ()>>,
}

/// The small calls of one connection that are in progress.
#[derive(Default)]
pub(crate) struct SmallCalls {
    executor: Executor,
    running: FuturesUnordered<BoxFuture<'static, ()>>,
}

/// Passes a wake-up on to the task, unless that is being polled. The calls and their connection wake
/// each other, and a task that wakes itself also wakes an idle thread, which would slow a lone request.
struct Relay {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Executor {
    /// Classifies the next call. hyper asks the service for a call's future just before it executes that.
    pub(crate) fn expect(&self, is_small: bool) {
        lock(&self.0).is_next_small = is_small;
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, call: F) {
        let mut accepted = lock(&self.0);
        if std::mem::take(&mut accepted.is_next_small) {
            accepted.small.push(Box::pin(call));
        } else {
            tokio::spawn(call);
        }
    }
}

impl SmallCalls {
    /// The executor that the connection must use.
    pub(crate) fn executor(&self) -> Executor {
        self.executor.clone()
    }

    /// Runs the connection and its small calls, until the connection ends.
    pub(crate) async fn drive<F: Future>(&mut self, mut connection: Pin<&mut F>) -> F::Output {
        let (calls, traffic) = (Arc::new(Relay::new()), Arc::new(Relay::new()));
        let (for_calls, for_connection) =
            (Waker::from(calls.clone()), Waker::from(traffic.clone()));
        poll_fn(|task| {
            calls.task.register(task.waker());
            traffic.task.register(task.waker());
            for _ in (0..ROUNDS_MAX).take_while(|_| coop::has_budget_remaining()) {
                // Each side has its own relay, so that only the side that was woken is polled.
                let (has_calls, has_traffic) = (calls.take_wake_up(), traffic.take_wake_up());
                if has_calls {
                    self.poll_calls(&mut Context::from_waker(&for_calls));
                }
                // The calls may have responses for it by now.
                if traffic.take_wake_up() || has_traffic {
                    let polled =
                        connection.as_mut().poll(&mut Context::from_waker(&for_connection));
                    // Even if the connection has ended. A call refers to the executor, so one left there would leak.
                    self.start_accepted(&for_calls);
                    if polled.is_ready() {
                        return polled;
                    }
                }
                if calls.go_idle() && traffic.go_idle() {
                    return Poll::Pending;
                }
            }
            // This has the task polled again after the other ready ones.
            let _ = pin!(tokio::task::yield_now()).poll(task);
            Poll::Pending
        })
        .await
    }

    fn start_accepted(&mut self, for_calls: &Waker) {
        let accepted = &mut lock(&self.executor.0).small;
        if !accepted.is_empty() {
            self.running.extend(accepted.drain(..));
            for_calls.wake_by_ref();
        }
    }

    /// The task's budget is left to the connection, which measures its reads by it. The limit on a
    /// connection's streams bounds this work.
    fn poll_calls(&mut self, cx: &mut Context<'_>) {
        let mut next = pin!(coop::unconstrained(poll_fn(|cx| self.running.poll_next_unpin(cx))));
        // A call that panics is dropped, which resets only its own stream.
        let mut poll = || catch_unwind(AssertUnwindSafe(|| next.as_mut().poll(cx)));
        while matches!(poll(), Ok(Poll::Ready(Some(()))) | Err(_)) {}
    }
}

impl Relay {
    const IDLE: u8 = 0;
    const POLLING: u8 = 1;
    const WOKEN: u8 = 2;

    fn new() -> Self {
        Self { state: AtomicU8::new(Self::WOKEN), task: AtomicWaker::new() }
    }

    /// Returns whether it was woken. Further wake-ups are only noted, until it goes idle.
    fn take_wake_up(&self) -> bool {
        self.state.swap(Self::POLLING, Ordering::AcqRel) == Self::WOKEN
    }

    /// Fails if it has been woken meanwhile.
    fn go_idle(&self) -> bool {
        let (success, failure) = (Ordering::AcqRel, Ordering::Acquire);
        self.state.compare_exchange(Self::POLLING, Self::IDLE, success, failure).is_ok()
    }
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(Self::WOKEN, Ordering::AcqRel) == Self::IDLE {
            self.task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use hyper::rt::Executor as _;
    use tokio::sync::oneshot;
    use tokio::task;

    use super::*;

    /// Stands in for a connection with one call. Returns the task on which the call ran.
    async fn one_call(executor: Executor, is_small: bool) -> Option<task::Id> {
        let (sender, receiver) = oneshot::channel();
        executor.expect(is_small);
        executor.execute(async move { sender.send(task::try_id()).unwrap() });
        receiver.await.unwrap()
    }

    #[tokio::test]
    async fn only_a_small_call_runs_on_the_task_of_its_connection() {
        let connection = |is_small| async move {
            let mut calls = SmallCalls::default();
            let connection = pin!(one_call(calls.executor(), is_small));
            calls.drive(connection).await == task::try_id()
        };
        assert!(tokio::spawn(connection(true)).await.unwrap());
        assert!(!tokio::spawn(connection(false)).await.unwrap());
    }

    #[tokio::test]
    async fn a_call_and_its_connection_wake_each_other_within_one_poll() {
        let mut calls = SmallCalls::default();
        let (connection, polls) = (pin!(one_call(calls.executor(), true)), AtomicUsize::new(0));
        let mut driven = pin!(calls.drive(connection));
        let counted = poll_fn(|cx| {
            polls.fetch_add(1, Ordering::Relaxed);
            driven.as_mut().poll(cx)
        });
        counted.await;
        assert_eq!(polls.into_inner(), 1);
    }

    #[tokio::test]
    async fn a_call_that_panics_leaves_its_connection_running() {
        let mut calls = SmallCalls::default();
        let executor = calls.executor();
        executor.expect(true);
        executor.execute(async { panic!("a defect") });
        assert_eq!(calls.drive(pin!(one_call(executor, true))).await, task::try_id());
    }

    #[tokio::test]
    async fn a_call_that_arrives_as_its_connection_ends_is_freed() {
        let mut calls = SmallCalls::default();
        let (executor, weak) = (calls.executor(), Arc::downgrade(&calls.executor.0));
        let connection = async move {
            let held = executor.clone();
            executor.expect(true);
            executor.execute(async move { drop(held) });
        };
        calls.drive(pin!(connection)).await;
        drop(calls);
        assert_eq!(weak.strong_count(), 0);
    }

    #[tokio::test]
    async fn a_connection_that_keeps_waking_itself_lets_other_tasks_run() {
        let (sender, mut receiver) = oneshot::channel();
        tokio::spawn(async move { sender.send(()) });
        let busy = poll_fn(|cx| {
            cx.waker().wake_by_ref();
            if receiver.try_recv().is_ok() { Poll::Ready(()) } else { Poll::Pending }
        });
        SmallCalls::default().drive(pin!(busy)).await;
    }
}
