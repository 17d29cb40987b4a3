//! Bounds how many things start at one time. Containers go before sandboxes: a pod that is half
//! started gets on, and of many pods at once the first run while the last still wait.
//!
//! A pod can make its start slow, as with a tiny CPU limit. So namespaces take turns, and one that
//! is starting nothing may exceed the limit, up to twice its value.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use skiff_kit::fair::Turns;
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
    at_once: usize,
    running: usize,
    by_namespace: HashMap<Arc<str>, usize>,
    high: Turns<oneshot::Sender<Permit>>,
    low: Turns<oneshot::Sender<Permit>>,
}

/// Held while something starts.
pub struct Permit(Option<(Arc<StartLimit>, Arc<str>)>);

impl State {
    fn end(&mut self, namespace: &Arc<str>) {
        self.running -= 1;
        if let Some(count) = self.by_namespace.remove(namespace).filter(|count| *count > 1) {
            self.by_namespace.insert(namespace.clone(), count - 1);
        }
    }

    /// Removes the next waiter that may start, and counts it as running.
    fn next(&mut self) -> Option<(Arc<str>, oneshot::Sender<Permit>)> {
        let is_idle = |namespace: &str| !self.by_namespace.contains_key(namespace);
        let may_start = |namespace: &str| {
            self.running < self.at_once || (self.running < 2 * self.at_once && is_idle(namespace))
        };
        let (namespace, waiter) =
            self.high.pop_where(may_start).or_else(|| self.low.pop_where(may_start))?;
        self.running += 1;
        *self.by_namespace.entry(namespace.clone()).or_default() += 1;
        Some((namespace, waiter))
    }
}

impl StartLimit {
    pub fn new(at_once: usize) -> Arc<StartLimit> {
        let state = State {
            at_once: at_once.max(1),
            running: 0,
            by_namespace: HashMap::new(),
            high: Turns::default(),
            low: Turns::default(),
        };
        Arc::new(StartLimit { state: Mutex::new(state) })
    }

    pub async fn acquire(self: &Arc<Self>, namespace: &str, priority: Priority) -> Permit {
        let (sender, receiver) = oneshot::channel();
        {
            let mut state = self.state.lock();
            match priority {
                Priority::High => state.high.push(namespace, sender),
                Priority::Low => state.low.push(namespace, sender),
            }
        }
        self.grant();
        // The sender stays in the queue until it sends: an error cannot happen.
        receiver.await.unwrap_or(Permit(None))
    }

    fn grant(self: &Arc<Self>) {
        loop {
            let next = self.state.lock().next();
            let Some((namespace, waiter)) = next else { return };
            if let Err(mut permit) = waiter.send(Permit(Some((self.clone(), namespace.clone())))) {
                // It does not wait any more. Dropping the permit here would recurse.
                permit.0 = None;
                self.state.lock().end(&namespace);
            }
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some((limit, namespace)) = self.0.take() {
            limit.state.lock().end(&namespace);
            limit.grant();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn high_priority_goes_first() {
        let limit = StartLimit::new(1);
        let held = limit.acquire("shop", Priority::Low).await;
        let low = limit.acquire("shop", Priority::Low);
        let high = limit.acquire("shop", Priority::High);
        let given_up = limit.acquire("shop", Priority::High);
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
        assert_eq!(limit.state.lock().running, 0);
    }

    #[test]
    fn slow_starts_of_one_namespace_do_not_block_another() {
        use futures_util::FutureExt;
        let limit = StartLimit::new(2);
        let start = |namespace: &str, priority| limit.acquire(namespace, priority).now_or_never();
        let slow: Vec<Permit> = std::iter::from_fn(|| start("slow", Priority::High)).collect();
        assert_eq!(slow.len(), 2);
        let others = ["a", "a", "b", "c"].map(|namespace| start(namespace, Priority::Low));
        assert_eq!(others.each_ref().map(Option::is_some), [true, false, true, false]);
        drop((slow, others));
        assert!(limit.state.lock().by_namespace.is_empty());
    }
}
