//! Keeps a request charged for as long as a worker holds its data.
//!
//! A client can cancel a call or disconnect, but a worker finishes what it has begun. If the room of such a
//! request were free at once, a burst of disconnects would start every waiting read, and none would be charged.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use coterie_protocol::allowance::Allowance;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use crate::ports::admission::memory::{Account, Charge, ChargeStage, Pool};

/// What a worker holds for any request.
const REQUEST_BYTES: usize = 4 << 10;

/// A worker's future answer. If it is dropped early, its allowance is charged until the answer comes.
pub(super) struct Pending<'a, F: Future + Send + Unpin + 'static> {
    answer: Option<F>,
    pool: &'a Arc<Pool>,
    allowance: Allowance,
}

impl<'a, F: Future + Send + Unpin> Pending<'a, F> {
    pub fn new(answer: F, pool: &'a Arc<Pool>, allowance: Allowance) -> Self {
        Self { answer: Some(answer), pool, allowance }
    }
}

impl<F: Future + Send + Unpin> Future for Pending<'_, F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let output = ready!(self.answer.as_mut().expect("polled after its end").poll_unpin(cx));
        self.answer = None;
        Poll::Ready(output)
    }
}

impl<F: Future + Send + Unpin> Drop for Pending<'_, F> {
    fn drop(&mut self) {
        if let Some(answer) = self.answer.take() {
            charge_until(answer.map(drop).boxed(), self.pool, self.allowance);
        }
    }
}

fn charge_until(answer: BoxFuture<'static, ()>, pool: &Arc<Pool>, allowance: Allowance) {
    let mut charge = Charge::new(Account::of_node(pool), ChargeStage::Running);
    charge.resize(REQUEST_BYTES + allowance.bytes());
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(answer.map(move |()| drop(charge)).boxed());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn an_abandoned_request_is_charged_until_its_worker_answers() {
        let (pool, allowance) = (Pool::new(32 << 20, 0), Allowance(1 << 20));
        let (worker, answer) = oneshot::channel();
        drop(Pending::new(answer, &pool, allowance));
        tokio::task::yield_now().await;
        assert_eq!(pool.used(), REQUEST_BYTES + allowance.bytes());
        worker.send(()).unwrap();
        let released = async {
            while pool.used() > 0 {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), released).await.unwrap();

        assert_eq!(Pending::new(std::future::ready(7), &pool, allowance).await, 7);
        assert_eq!(pool.used(), 0);
    }
}
