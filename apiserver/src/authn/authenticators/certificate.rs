//! Client certificates. TLS has verified the certificate, and `authn::of_certificate` has read its
//! user, once for the whole connection.

use skiff_kit::pki::Leaf;
use skiff_proto::Status;
use skiff_proto::model::{MACHINE_KEY, Node};
use skiff_proto::resource::NODES;
use skiff_proto::status::reason;

use super::Authenticators;
use super::{Answer, Authenticator, Credentials};
use crate::storage::key;

pub struct ClientCertificate;

impl Authenticator for ClientCertificate {
    fn authenticate<'a>(&self, _: &'a Authenticators, shown: Credentials<'a>) -> Answer<'a> {
        shown.certificate.cloned().map_or(Answer::NoOpinion, Answer::Known)
    }
}

impl Authenticators {
    /// Rejects a node's certificate if Join bound that node's name to another key. Earlier
    /// releases issued such certificates to users who impersonated the node.
    pub(crate) async fn check_node_key(&self, node: &str, leaf: &Leaf) -> Result<(), Status> {
        // The API issues no client certificate that can also serve: `skiff kubeconfig` made it.
        if leaf.server_auth {
            return Ok(());
        }
        let nodes = self.storage.hub().cache(&self.storage.kind(&NODES)?).await?;
        let has_other_key = || {
            let node = nodes.get(&key::path("", node));
            let node = node.and_then(|entry| entry.object.parse::<Node>().ok()).unwrap_or_default();
            let bound = node.metadata.annotations.get(MACHINE_KEY);
            bound.is_some_and(|bound| !bound.is_empty() && *bound != leaf.key_hash)
        };
        if !has_other_key() {
            return Ok(());
        }
        self.storage.hub().fresh().await?;
        if !has_other_key() {
            return Ok(());
        }
        // Not 401, on which an agent deletes its key.
        let why = format!(
            "node {node} joined with a different key than that of this certificate: to replace \
             that machine, run `skiff delete node {node}` and join again with a token"
        );
        Err(Status::new(reason::FORBIDDEN, why))
    }
}
