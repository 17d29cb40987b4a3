//! When a failed request is sent to another endpoint. The settings are those of ingress-nginx. Pure.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::{Method, StatusCode};

use crate::model::balancer::Moment;

/// The budget grows by one retry in this time,
const RETRY_COST_MS: u64 = 1000;
/// and by one for this number of requests,
const REQUESTS_PER_RETRY: u64 = 5;
/// up to this number of retries.
const MAX_SAVED_RETRIES: u64 = 100;

/// How an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The connection failed before the head of the response.
    Error,
    Timeout,
    InvalidHeader,
    Status(StatusCode),
}

/// The words of `proxy-next-upstream`. The first two are the default.
const CONDITIONS: [(&str, Outcome); 10] = [
    ("error", Outcome::Error),
    ("timeout", Outcome::Timeout),
    ("invalid_header", Outcome::InvalidHeader),
    ("http_403", Outcome::Status(StatusCode::FORBIDDEN)),
    ("http_404", Outcome::Status(StatusCode::NOT_FOUND)),
    ("http_429", Outcome::Status(StatusCode::TOO_MANY_REQUESTS)),
    ("http_500", Outcome::Status(StatusCode::INTERNAL_SERVER_ERROR)),
    ("http_502", Outcome::Status(StatusCode::BAD_GATEWAY)),
    ("http_503", Outcome::Status(StatusCode::SERVICE_UNAVAILABLE)),
    ("http_504", Outcome::Status(StatusCode::GATEWAY_TIMEOUT)),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NextUpstream {
    /// One bit for each entry of `CONDITIONS`.
    conditions: u16,
    non_idempotent: bool,
    /// The global `retry-non-idempotent`, which an annotation cannot turn off.
    pub always_non_idempotent: bool,
    /// Including the first attempt. 0 is no limit.
    pub tries: u32,
    /// No retry begins later than this after the first attempt. 0 is no limit.
    pub timeout_seconds: u32,
}

impl Default for NextUpstream {
    fn default() -> Self {
        Self {
            conditions: 0b11,
            non_idempotent: false,
            always_non_idempotent: false,
            tries: 3,
            timeout_seconds: 0,
        }
    }
}

impl NextUpstream {
    /// Reads the value of `proxy-next-upstream`. An invalid one changes nothing.
    pub fn set_conditions(&mut self, value: &str) -> Result<(), &'static str> {
        const INVALID: &str = "must be off, or a list of error, timeout, invalid_header, http_403, \
            http_404, http_429, http_500, http_502, http_503, http_504 and non_idempotent";
        if value.is_empty() {
            return Err(INVALID);
        }
        let has = |wanted: &str| value.split_whitespace().any(|word| word == wanted);
        let mut conditions = 0;
        for word in
            value.split_whitespace().filter(|word| !["off", "non_idempotent"].contains(word))
        {
            conditions |=
                1 << CONDITIONS.iter().position(|(name, _)| *name == word).ok_or(INVALID)?;
        }
        (self.conditions, self.non_idempotent) =
            if has("off") { (0, false) } else { (conditions, has("non_idempotent")) };
        Ok(())
    }

    /// True if a request may be sent again although a backend may have processed it.
    pub fn may_repeat(&self, method: &Method) -> bool {
        method.is_idempotent()
            || self.non_idempotent
            || self.always_non_idempotent && self.conditions != 0
    }

    pub fn is_failure(&self, outcome: Outcome) -> bool {
        let index = CONDITIONS.iter().position(|(_, listed)| *listed == outcome);
        index.is_some_and(|index| self.conditions & (1 << index) != 0)
    }

    /// True if another attempt may follow this number of them, which took `elapsed`.
    pub fn has_tries_left(&self, attempts: usize, elapsed: Duration) -> bool {
        (self.tries == 0 || attempts < self.tries as usize)
            && (self.timeout_seconds == 0 || elapsed.as_secs() < u64::from(self.timeout_seconds))
    }
}

/// Limits the retries to one port of a Service, so that they cannot multiply an overload.
#[derive(Debug, Default)]
pub struct RetryBudget {
    /// The time at which the budget is full again. A request only reads it if that has passed.
    full_at_ms: AtomicU64,
}

impl RetryBudget {
    pub fn count_request(&self, now: Moment) {
        self.deposit(RETRY_COST_MS / REQUESTS_PER_RETRY, now);
    }

    /// Takes one retry, if there is one.
    pub fn withdraw(&self, now: Moment) -> bool {
        let now_ms = now.as_millis() as u64;
        let take = |full_at_ms: u64| {
            Some(full_at_ms.max(now_ms) + RETRY_COST_MS)
                .filter(|full_at_ms| *full_at_ms <= now_ms + MAX_SAVED_RETRIES * RETRY_COST_MS)
        };
        self.full_at_ms.try_update(Relaxed, Relaxed, take).is_ok()
    }

    /// Returns a retry that has shown that only one endpoint was broken, and not the Service overloaded.
    pub fn refund(&self, now: Moment) {
        self.deposit(RETRY_COST_MS, now);
    }

    fn deposit(&self, amount_ms: u64, now: Moment) {
        let now_ms = now.as_millis() as u64;
        let add =
            |full_at_ms: u64| (full_at_ms > now_ms).then(|| full_at_ms.saturating_sub(amount_ms));
        let _ = self.full_at_ms.try_update(Relaxed, Relaxed, add);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_replace_the_default_unless_they_are_invalid() {
        let unavailable = Outcome::Status(StatusCode::SERVICE_UNAVAILABLE);
        for (value, is_valid, expected) in [
            ("error timeout", true, [true, true, false, false]),
            ("http_503  error non_idempotent", true, [true, false, true, true]),
            ("error non_idempotent off", true, [false; 4]),
            ("http_503 http_418", false, [true, true, false, false]),
            ("", false, [true, true, false, false]),
        ] {
            let mut next = NextUpstream::default();
            assert_eq!(next.set_conditions(value).is_ok(), is_valid, "{value}");
            let [error, timeout, status] =
                [Outcome::Error, Outcome::Timeout, unavailable].map(|of| next.is_failure(of));
            assert_eq!(
                [error, timeout, status, next.may_repeat(&Method::POST)],
                expected,
                "{value}"
            );
        }
    }

    #[test]
    fn tries_and_time_are_limited_unless_they_are_zero() {
        let (default, seconds) = (NextUpstream::default(), Duration::from_secs);
        assert!(default.has_tries_left(2, seconds(9999)) && !default.has_tries_left(3, seconds(0)));
        let timed = NextUpstream { tries: 0, timeout_seconds: 5, ..default };
        assert!(timed.has_tries_left(99, seconds(4)) && !timed.has_tries_left(1, seconds(5)));
    }

    #[test]
    fn the_budget_refills_with_requests_time_and_refunds() {
        let (budget, seconds) = (RetryBudget::default(), Duration::from_secs);
        let take_all = |now| std::iter::from_fn(|| budget.withdraw(now).then_some(())).count();
        (0..1000).for_each(|_| budget.count_request(seconds(0)));
        assert_eq!(take_all(seconds(0)), 100);
        (0..50).for_each(|_| budget.count_request(seconds(0)));
        assert_eq!(take_all(seconds(0)), 10);
        budget.refund(seconds(0));
        assert_eq!(take_all(seconds(3)), 4);
        assert_eq!(take_all(seconds(9999)), 100);
    }
}
