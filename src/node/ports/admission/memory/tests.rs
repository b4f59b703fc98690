use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::join_all;

use super::holders::{Holder, Holders};
use super::{Account, Charge, ChargeStage, Need, Pool, SMALL_BYTES, tab};
use crate::ports::admission::remote::Remote;

const MIB: usize = 1 << 20;
const LONG: Duration = Duration::from_secs(600);

/// A request that gathers a mebibyte at a time. Returns whether it got all.
async fn gather(pool: &Arc<Pool>, mebibytes: usize) -> bool {
    let steps = async {
        for step in 1..=mebibytes {
            if !tab::gather(pool, step * MIB, LONG).await {
                return false;
            }
            let max = pool.size().max(step * MIB + pool.size() / 8) + MIB;
            assert!(pool.used() <= max, "{} bytes are in use", pool.used());
            tokio::task::yield_now().await;
        }
        true
    };
    tab::of_connection(Account::of_node(pool), steps).await
}

#[tokio::test]
async fn requests_that_hold_memory_and_wait_for_more_do_not_deadlock() {
    let pool = Pool::new(32 * MIB, 0);
    assert_eq!(join_all((0..60).map(|_| gather(&pool, 10))).await, [true; 60]);
    assert_eq!(pool.used(), 0);
}

#[tokio::test]
async fn newer_requests_are_refused_so_that_one_that_needs_most_of_the_pool_finishes() {
    let pool = Pool::new(32 * MIB, 0);
    let finished = join_all((0..8).map(|_| gather(&pool, 26))).await;
    assert!(finished.contains(&true) && finished.contains(&false), "{finished:?}");
    assert_eq!(pool.used(), 0);
}

#[tokio::test]
async fn a_request_beyond_the_pool_runs_alone_and_one_beyond_twice_the_pool_is_refused() {
    let pool = Pool::new(32 * MIB, 0);
    let other = Charge::try_new(&pool, 5 * MIB, Need::Ordinary).unwrap();
    let mut large = Box::pin(tab::wait(&pool, 64 * MIB, LONG));
    assert!(large.as_mut().now_or_never().is_none());
    drop(other);
    assert!(large.await.is_some());
    assert!(!gather(&pool, 65).await);
    assert_eq!(pool.used(), 0);
}

#[tokio::test]
async fn a_request_that_holds_little_is_not_refused_in_favour_of_one_larger_than_the_pool() {
    let pool = Pool::new(32 * MIB, 0);
    let other = Charge::try_new(&pool, 5 * MIB, Need::Ordinary).unwrap();
    let mut small = Box::pin(gather(&pool, 2));
    let mut large = Box::pin(tab::wait(&pool, 40 * MIB, LONG).map(|it| it.is_some()));
    assert_eq!(small.as_mut().now_or_never(), None);
    assert_eq!((large.as_mut().now_or_never(), small.as_mut().now_or_never()), (None, None));
    drop(other);
    assert_eq!(tokio::join!(small, large), (true, true));
}

#[tokio::test]
async fn open_connections_shrink_the_pool_but_leave_room_for_requests_of_any_size() {
    let (pool, remote) = (Pool::new(32 * MIB, 0), Remote::unknown());
    let connections: Vec<_> = (0..5_000).map(|_| Account::of_client(&pool, &remote)).collect();
    assert_eq!(pool.room(Need::Ordinary), 4 * MIB);
    assert!(gather(&pool, 40).await);
    drop(connections);
    assert_eq!(pool.room(Need::Ordinary), 16 * MIB);
}

#[test]
fn the_largest_upload_fits_beside_any_number_of_connections_and_small_requests() {
    let (pool, remote) = (Pool::new(32 * MIB, 5 * MIB), Remote::unknown());
    let call = |_| {
        let mut charge = Charge::new(Account::of_client(&pool, &remote), ChargeStage::Running);
        charge.resize(SMALL_BYTES);
        charge
    };
    let _calls: Vec<_> = (0..5_000).map(call).collect();
    assert!(Charge::try_new(&pool, 5 * MIB, Need::Lasting).is_some());
}

#[test]
fn only_unread_responses_hold_back_the_reads_of_their_connection() {
    let account = Account::of_node(&Pool::new(32 * MIB, 0));
    for (stage, is_behind) in [(ChargeStage::Streamed, false), (ChargeStage::Unsent, true)] {
        let mut charge = Charge::new(account.clone(), ChargeStage::Running);
        charge.resize(5 * MIB);
        let _unread = charge.until_sent(stage, [0]);
        assert_eq!(account.is_behind(), is_behind, "{stage:?}");
    }
}

#[tokio::test]
async fn small_requests_pass_those_that_wait_and_a_cancelled_wait_holds_nothing() {
    let pool = Pool::new(32 * MIB, 0);
    let full = Charge::try_new(&pool, 28 * MIB, Need::Lead).unwrap();
    let mut large = Box::pin(tab::wait(&pool, MIB, LONG));
    assert!(large.as_mut().now_or_never().is_none());
    assert!(tab::wait(&pool, 2 * SMALL_BYTES, LONG).now_or_never().flatten().is_some());
    drop(full);
    assert_eq!(pool.used(), MIB);
    drop(large);
    assert_eq!(pool.used(), 0);
}

#[test]
fn a_flood_of_small_requests_keeps_out_neither_large_ones_nor_another_connection() {
    let pool = Pool::new(8 * MIB, 0);
    let call = |account: &Arc<Account>| {
        let mut charge = Charge::new(account.clone(), ChargeStage::Running);
        charge.try_resize(SMALL_BYTES, Need::Urgent).then_some(charge)
    };
    let flooder = Account::of_node(&pool);
    let flood: Vec<_> = std::iter::from_fn(|| call(&flooder)).take(1000).collect();
    assert_eq!(flood.len() * SMALL_BYTES, 5 * MIB);
    assert!(call(&Account::of_node(&pool)).is_some());
    assert!(Charge::try_new(&pool, 2 * MIB, Need::Urgent).is_some());
}

#[tokio::test]
async fn an_unsent_response_holds_back_only_its_own_connection() {
    let pool = Pool::new(32 * MIB, 0);
    let read = |account: &Arc<Account>| {
        let call = async {
            let _turn = tab::turn(1 << 20).await;
            tab::keep(4 * MIB);
            tab::take().until_sent(ChargeStage::Unsent, "value")
        };
        tab::of_call(account.clone(), call).now_or_never()
    };
    let slow = Account::of_node(&pool);
    let unsent = read(&slow).unwrap();
    assert!(read(&slow).is_none() && read(&Account::of_node(&pool)).is_some());
    assert_eq!(pool.used(), 4 * MIB);
    drop(unsent);
    assert!(read(&slow).is_some());
}

#[test]
fn stalled_connections_are_closed_first_and_only_until_the_slow_ones_hold_little() {
    let mut holders = Holders::default();
    // What each waits for, and the bytes that it moves between two sweeps.
    let kinds = [
        (ChargeStage::Unsent, MIB),
        (ChargeStage::Running, 0),
        (ChargeStage::Unsent, 0),
        (ChargeStage::Arriving, 1000),
    ];
    let connections = kinds.map(|(stage, rate)| {
        let (holder, remote) = (Arc::<Holder>::default(), Remote::unknown());
        holder.held(stage).store(MIB, std::sync::atomic::Ordering::Relaxed);
        holders.add(&holder, &remote);
        (holder, remote, rate)
    });
    let start = Instant::now();
    let closed = [0, 5, 6, 7].map(|seconds| {
        connections.iter().for_each(|(holder, _, rate)| holder.note_traffic(*rate));
        holders.close_slow(start + Duration::from_secs(seconds), MIB)
    });
    assert_eq!(closed, [0, 0, 1, 0]);
    let is_closed = connections.map(|it| it.1.poll_closed(&Context::from_waker(Waker::noop())));
    assert_eq!(is_closed, [false, false, true, false]);
}
