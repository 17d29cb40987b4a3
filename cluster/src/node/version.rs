//! A server may get a newer program while this machine runs. What is too far apart does not work together by chance.

use std::time::Duration;

use skiff_client::grpc::Channel;
use skiff_kit::backoff::Backoff;
use skiff_kit::version::{own, refusal};
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_proto::grpc::join::{ClusterRequest, TrustedRequest};

/// Why this machine cannot go on with the server that it uses. Asked of each anew; never, if all is well.
pub async fn too_far(channel: &Channel) -> anyhow::Error {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));
    let mut server = JoinClient::new(channel.clone());
    loop {
        if let Ok(cluster) = server.cluster(ClusterRequest::default()).await {
            if let Some(why) = refusal(own(), "the server", &cluster.into_inner().version) {
                return anyhow::anyhow!(why);
            }
            backoff.reset();
            // It ends with that server.
            if let Ok(told) = server.trusted(TrustedRequest {}).await {
                let mut told = told.into_inner();
                while let Ok(Some(_)) = told.message().await {}
            }
        }
        tokio::time::sleep(backoff.next()).await;
    }
}
