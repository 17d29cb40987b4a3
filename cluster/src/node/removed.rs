//! A machine whose node was deleted, or whose certificate was revoked, hears it with its next request, and forgets what
//! it was: its key may be in other hands. With a token it joins again, with another key.

use std::time::Duration;

use futures_util::StreamExt;
use skiff_client::{Api, Target, WatchOptions};
use skiff_kit::backoff::Backoff;
use skiff_proto::{FieldSelector, Status, resource};

#[derive(Debug, thiserror::Error)]
#[error("this node is no longer a member of the cluster: {0}")]
pub struct Removed(pub String);

/// What the API server says once it knows this machine no more. Until then one watch is open, of something that hardly
/// ever changes: it ends with the certificate.
pub async fn told(api: &dyn Api) -> Status {
    let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));
    let target = Target::all(&resource::ENDPOINT_SLICES, "default");
    let fields = FieldSelector::equal("metadata.name", "kubernetes");
    let options = WatchOptions { fields, ..WatchOptions::default() };
    loop {
        match api.watch(&target, &options).await {
            Ok(mut events) => {
                backoff.reset();
                while let Some(Ok(_)) = events.next().await {}
            }
            // A certificate that has only ended does not get so far.
            Err(status) if status.code == 401 => return status,
            // Whoever needs the server tells that it is away.
            Err(_) => {}
        }
        tokio::time::sleep(backoff.next()).await;
    }
}

#[cfg(test)]
mod tests {
    use skiff_client::testing::FakeApi;
    use skiff_proto::status::reason;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_api_that_is_away_has_not_removed_the_machine() {
        let api = FakeApi::new();
        let slices = &resource::ENDPOINT_SLICES;
        api.fail("watch", slices, 3, Status::unavailable("away"));
        let waited = tokio::time::timeout(Duration::from_secs(60), told(&*api)).await;
        assert!(waited.is_err(), "still a member");
        api.fail("watch", slices, 1, Status::new(reason::UNAUTHORIZED, "revoked"));
        assert_eq!(told(&*api).await.message, "revoked");
    }
}
