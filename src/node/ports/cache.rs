//! Lets concurrent pollers share one result.

use std::time::{Duration, Instant};

use tokio::sync::Mutex;

/// The last result, and when work on it started. The lock is held during that work.
#[derive(Default)]
pub(crate) struct Cache<T>(Mutex<Option<(Instant, T)>>);

impl<T: Clone> Cache<T> {
    /// Returns a result whose work started at most `max_age` before this call.
    pub(crate) async fn get(&self, max_age: Duration, fresh: impl Future<Output = T>) -> T {
        let called = Instant::now();
        let mut last = self.0.lock().await;
        match &*last {
            Some((started, result)) if called.duration_since(*started) <= max_age => result.clone(),
            _ => {
                let started = Instant::now();
                last.insert((started, fresh.await)).1.clone()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// Runs ten concurrent calls, and returns the number of the collection that each one got.
    async fn poll(max_age: Duration) -> Vec<u64> {
        let (cache, count) = (Arc::new(Cache::default()), Arc::new(AtomicU64::new(0)));
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..10 {
            let (cache, count) = (cache.clone(), count.clone());
            calls.spawn(async move {
                let fresh = async {
                    let number = count.fetch_add(1, Ordering::Relaxed) + 1;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    number
                };
                cache.get(max_age, fresh).await
            });
        }
        calls.join_all().await
    }

    #[tokio::test]
    async fn pollers_share_one_collection() {
        assert_eq!(poll(Duration::from_secs(60)).await, [1; 10]);
    }

    #[tokio::test]
    async fn a_caller_without_max_age_never_gets_a_collection_that_started_before_it() {
        assert_eq!(poll(Duration::ZERO).await, [1, 2, 2, 2, 2, 2, 2, 2, 2, 2]);
    }
}
