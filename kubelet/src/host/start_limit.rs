//! Bounds how many things start at one time. Containers go before sandboxes: a pod that is half
//! started gets on, and of many pods at once the first run while the last still wait.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    High,
    Low,
}

pub struct StartLimit {
    state: Mutex<State>,
}

struct State {
    free: usize,
    high: VecDeque<oneshot::Sender<Permit>>,
    low: VecDeque<oneshot::Sender<Permit>>,
}

/// Held while something starts.
pub struct Permit(Option<Arc<StartLimit>>);

impl StartLimit {
    pub fn new(at_once: usize) -> Arc<StartLimit> {
        let state = State { free: at_once.max(1), high: VecDeque::new(), low: VecDeque::new() };
        Arc::new(StartLimit { state: Mutex::new(state) })
    }

    pub async fn acquire(self: &Arc<Self>, priority: Priority) -> Permit {
        let receiver = {
            let mut state = self.state.lock();
            if state.free > 0 {
                state.free -= 1;
                return Permit(Some(self.clone()));
            }
            let (sender, receiver) = oneshot::channel();
            match priority {
                Priority::High => state.high.push_back(sender),
                Priority::Low => state.low.push_back(sender),
            }
            receiver
        };
        // The sender stays in the queue until it sends: an error cannot happen.
        receiver.await.unwrap_or(Permit(None))
    }

    fn release(self: &Arc<Self>) {
        loop {
            let next = {
                let mut state = self.state.lock();
                let next = state.high.pop_front();
                match next.or_else(|| state.low.pop_front()) {
                    Some(next) => next,
                    None => {
                        state.free += 1;
                        return;
                    }
                }
            };
            match next.send(Permit(Some(self.clone()))) {
                Ok(()) => return,
                // It does not wait any more. Dropping the permit here would pass it on again.
                Err(mut permit) => permit.0 = None,
            }
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(limit) = self.0.take() {
            limit.release();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn high_priority_goes_first() {
        let limit = StartLimit::new(1);
        let held = limit.acquire(Priority::Low).await;
        let low = limit.acquire(Priority::Low);
        let high = limit.acquire(Priority::High);
        let given_up = limit.acquire(Priority::High);
        tokio::pin!(low, high);
        assert!(futures_util::poll!(&mut low).is_pending());
        {
            tokio::pin!(given_up);
            assert!(futures_util::poll!(&mut given_up).is_pending());
        }
        assert!(futures_util::poll!(&mut high).is_pending());
        drop(held);
        let permit = high.await;
        assert!(futures_util::poll!(&mut low).is_pending());
        drop(permit);
        drop(low.await);
        assert_eq!(limit.state.lock().free, 1);
    }
}
