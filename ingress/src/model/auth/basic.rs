//! HTTP basic authentication (RFC 7617).

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::{AUTHORIZATION, HeaderValue};
use skiff_kit::fair::Slots;
use tokio::sync::Semaphore;

use super::password::Users;
use crate::model::limits::Limiter;

/// The cost of an apr1 check grows with the password's length.
const MAX_PASSWORD_BYTES: usize = 512;
/// Requests to one Ingress that may wait for a password check.
const MAX_WAITING: usize = 64;
/// The same for one client address.
const MAX_WAITING_PER_CLIENT: usize = MAX_WAITING / 2;

#[derive(Debug)]
pub struct BasicAuth {
    users: Arc<Users>,
    /// The value of `WWW-Authenticate`.
    pub challenge: HeaderValue,
    /// Only one request of an Ingress waits for the node's turn, so Ingresses take turns.
    turn: Semaphore,
}

impl BasicAuth {
    pub fn new(users: Arc<Users>, challenge: HeaderValue) -> Self {
        Self { users, challenge, turn: Semaphore::new(1) }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum BasicAuthError {
    Unauthorized,
    Overloaded,
}

/// Hashes one password at a time, on a thread that serves no requests.
#[derive(Debug)]
pub struct PasswordChecker {
    waiting: Arc<Limiter>,
    /// Namespaces take turns, however many Ingresses they have.
    running: Slots,
}

impl Default for PasswordChecker {
    fn default() -> Self {
        Self { waiting: Arc::default(), running: Slots::new(1) }
    }
}

impl PasswordChecker {
    pub async fn check(
        &self,
        auth: &BasicAuth,
        namespace: &str,
        client: IpAddr,
        headers: &HeaderMap,
    ) -> Result<(), BasicAuthError> {
        let (name, password) = credentials(headers).ok_or(BasicAuthError::Unauthorized)?;
        if auth.users.get(&name).ok_or(BasicAuthError::Unauthorized)?.is_verified(&password) {
            return Ok(());
        }
        let (ingress, overloaded) =
            (std::ptr::from_ref(auth).addr(), |_| BasicAuthError::Overloaded);
        let _of_client =
            self.waiting.hold((ingress, client), MAX_WAITING_PER_CLIENT).map_err(overloaded)?;
        let _of_ingress = self.waiting.hold(ingress, MAX_WAITING).map_err(overloaded)?;
        let _turn = auth.turn.acquire().await;
        let (turn, users) = (self.running.acquire(namespace).await, auth.users.clone());
        let is_correct = tokio::task::spawn_blocking(move || {
            // The check keeps its turn even if the client disconnects.
            let _turn = turn;
            users.get(&name).is_some_and(|user| user.verify(&password))
        });
        is_correct.await.unwrap_or(false).then_some(()).ok_or(BasicAuthError::Unauthorized)
    }
}

fn credentials(headers: &HeaderMap) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok()?;
    let (name, password) = decoded.split_at(decoded.iter().position(|byte| *byte == b':')?);
    let (name, password) = (String::from_utf8(name.to_vec()).ok()?, password[1..].to_vec());
    let is_valid = scheme.eq_ignore_ascii_case("basic") && password.len() <= MAX_PASSWORD_BYTES;
    is_valid.then_some((name, password))
}

#[cfg(test)]
mod tests {
    use futures_util::poll;

    use super::*;

    #[tokio::test]
    async fn the_many_ingresses_of_one_namespace_delay_another_by_one_check() {
        let users = Arc::new(Users::from_htpasswd("ann:{SHA}AAAAAAAAAAAAAAAAAAAAAAAAAAA="));
        let new_ingress = |_| BasicAuth::new(users.clone(), HeaderValue::from_static("Basic"));
        let ingresses: Vec<BasicAuth> = (0..4).map(new_ingress).collect();
        let guess = format!("Basic {}", STANDARD.encode("ann:guess"));
        let headers = HeaderMap::from_iter([(AUTHORIZATION, guess.parse().expect("a header"))]);
        let checker = PasswordChecker::default();
        let running = checker.running.try_acquire("shop");
        let mut checks = Vec::new();
        for (ingress, namespace) in ingresses.iter().zip(["shop", "shop", "shop", "bank"]) {
            let client = [192, 0, 2, 1].into();
            let mut check = Box::pin(checker.check(ingress, namespace, client, &headers));
            assert!(poll!(&mut check).is_pending());
            checks.push(check);
        }
        drop(running);
        // A check that got its turn earlier than this would block the one that is awaited.
        for next in [0, 3, 1, 2] {
            let checked =
                tokio::time::timeout(std::time::Duration::from_secs(60), &mut checks[next]);
            assert_eq!(checked.await, Ok(Err(BasicAuthError::Unauthorized)), "check {next}");
        }
    }
}
