//! Limits how many short operations run at one time. An operation that takes long, as on a file
//! server that is down, gives up its slot and keeps running, so it cannot stall the others.

use std::time::Duration;

use tokio::sync::Semaphore;

pub struct SoftLimit {
    slots: Semaphore,
    max_hold: Duration,
}

impl SoftLimit {
    pub const fn new(slots: usize, max_hold: Duration) -> Self {
        Self { slots: Semaphore::const_new(slots), max_hold }
    }

    /// `work` is not polled until a slot is free.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let slot = self.slots.acquire().await;
        let mut work = std::pin::pin!(work);
        if let Ok(result) = tokio::time::timeout(self.max_hold, &mut work).await {
            return result;
        }
        drop(slot);
        work.await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn short_operations_take_turns() {
        let limit = SoftLimit::new(2, Duration::from_secs(1));
        let running = Cell::new(0);
        let operation = async || {
            let count = running.get() + 1;
            running.set(count);
            tokio::time::sleep(Duration::from_millis(900)).await;
            running.set(running.get() - 1);
            count
        };
        let counts = join_all((0..50).map(|_| limit.run(operation()))).await;
        assert_eq!(counts.into_iter().max(), Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn an_operation_that_hangs_gives_up_its_slot() {
        let limit = SoftLimit::new(1, Duration::from_secs(1));
        let other = tokio::time::timeout(Duration::from_secs(2), limit.run(async {}));
        tokio::select! {
            biased;
            () = limit.run(std::future::pending::<()>()) => {}
            other = other => other.expect("it gets the slot"),
        }
    }
}
