use skiff_proto::grpc::join::ExpiredCertificate;

use super::*;

const TOKEN: &str = "abcdef.0123456789abcdef";

/// Node `n1`, which has joined and got a certificate without any lifetime.
struct Lab {
    dir: tempfile::TempDir,
    api: Arc<FakeApi>,
    handler: JoinHandler,
    joined: NodeResponse,
    connection: Arc<RenewalNonce>,
}

impl Lab {
    async fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let (api, mut handler) = handler(dir.path()).await;
        put_token(&api);
        Arc::get_mut(&mut handler.config).expect("not shared").lifetime = Duration::ZERO;
        let joined = handler.take_in(None, None, request(dir.path(), TOKEN)).await.expect("joins");
        let end = skiff_kit::pki::expires_at(&joined.client_pem).expect("a certificate");
        skiff_kit::clock::until(end + Duration::from_secs(1)).await;
        Self { dir, api, handler, joined, connection: Arc::default() }
    }

    fn proof(&self, key_file: &str) -> Bytes {
        let common_name = self.connection.issue().expect("a nonce");
        let key = Key::load_or_create(&self.dir.path().join(key_file)).expect("a key");
        key.ask(&Names { common_name, ..Names::default() }).expect("a proof").into()
    }

    fn renewal(&self, cert_pem: &str, key_file: &str) -> NodeRequest {
        let expired = ExpiredCertificate { cert_pem: cert_pem.into(), proof: self.proof(key_file) };
        NodeRequest { expired: Some(expired), ..request(self.dir.path(), "") }
    }

    fn own_renewal(&self) -> NodeRequest {
        self.renewal(&self.joined.client_pem, "node.key")
    }

    async fn send(&self, message: NodeRequest) -> Result<NodeResponse, Status> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(self.connection.clone());
        Ok(self.handler.node(request).await?.into_inner())
    }

    async fn assert_rejected(&self, message: NodeRequest, code: u16, words: &str) {
        let status = self.send(message).await.expect_err(words);
        assert!(status.code == code && status.message.contains(words), "{status:?}");
    }
}

#[tokio::test]
async fn a_proof_renews_once_and_only_on_its_connection() {
    let mut lab = Lab::new().await;
    let renewal = lab.own_renewal();
    let renewed = lab.send(renewal.clone()).await.expect("renews");
    assert_eq!(key_hash(&renewed.client_pem).ok(), key_hash(&lab.joined.client_pem).ok());
    lab.assert_rejected(renewal, 503, "nonce").await;

    let renewal = lab.own_renewal();
    lab.connection = Arc::default();
    lab.connection.issue().expect("a nonce");
    lab.assert_rejected(renewal, 503, "nonce").await;
}

#[tokio::test]
async fn an_expired_certificate_renews_only_its_own_name_and_key() {
    let lab = Lab::new().await;
    let without_key = lab.renewal(&lab.joined.client_pem, "other.key");
    lab.assert_rejected(without_key, 403, "not made with the certificate's key").await;
    let other_name = NodeRequest { name: "n2".into(), ..lab.own_renewal() };
    lab.assert_rejected(other_name, 403, "is not system:node:n2's").await;
    let client = lab.proof("other.key");
    lab.assert_rejected(NodeRequest { client, ..lab.own_renewal() }, 403, "only the key").await;
    let serving = lab.renewal(&lab.joined.serving_pem, "node.key");
    lab.assert_rejected(serving, 403, "not from a CA that this cluster trusts").await;
    lab.assert_rejected(lab.renewal("", "node.key"), 400, "no certificate").await;

    let expired = lab.own_renewal().expired;
    let mut as_witness =
        Request::new(ServerRequest { name: "n1".into(), expired, ..ServerRequest::default() });
    as_witness.extensions_mut().insert(lab.connection.clone());
    let status = Status::from(lab.handler.server(as_witness).await.expect_err("a node"));
    assert_eq!(status.code, 403);
}

#[tokio::test]
async fn the_ca_must_still_be_trusted() {
    let mut lab = Lab::new().await;
    let old = lab.handler.config.ca.borrow().clone();
    let next = old.successor("next", SystemTime::now()).expect("a successor");
    let trust = |lab: &mut Lab, bundle: String| {
        let ca = Ca::from_pem("cluster-ca", bundle, &next.key_pem).expect("a CA");
        let config = Arc::get_mut(&mut lab.handler.config).expect("not shared");
        config.ca = watch::channel(Arc::new(ca)).1;
    };
    trust(&mut lab, [&*next.cert_pem, &next.cross_pem, &old.cert_pem].concat());
    lab.send(lab.own_renewal()).await.expect("renews during the rotation");
    trust(&mut lab, next.cert_pem.clone());
    lab.assert_rejected(lab.own_renewal(), 403, "skiff token create").await;
}

#[tokio::test]
async fn the_node_must_exist_with_the_same_key_and_not_be_revoked() {
    let lab = Lab::new().await;
    let node = lab.api.value(&resource::NODES, "", "n1");
    let target = Target::one(&resource::NODES, "", "n1");
    for (key, words) in [
        (json!("other"), "skiff delete node n1"),
        (json!(null), "skiff delete node n1"),
        (json!(""), "is revoked"),
    ] {
        let patch = json!({"metadata": {"annotations": {MACHINE_KEY: key}}}).to_string();
        let options = WriteOptions::default();
        lab.api.patch(&target, Patch::Merge(patch.into()), &options).await.expect("patches");
        lab.assert_rejected(lab.own_renewal(), 403, words).await;
    }
    lab.api.delete(&target, &Default::default()).await.expect("deletes");
    lab.assert_rejected(lab.own_renewal(), 403, "does not exist").await;

    // A revocation after the expiry counts, even if the Node has the key.
    lab.api.put(&resource::NODES, node);
    lab.send(lab.own_renewal()).await.expect("renews");
    lab.handler.revoked.revoke("system:node:n1").await.expect("revokes");
    let der = CertificateDer::from_pem_slice(lab.joined.client_pem.as_bytes()).expect("PEM");
    let shown = Shown::read(&der).expect("a certificate");
    while lab.handler.revoked.check(&shown).is_ok() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    lab.assert_rejected(lab.own_renewal(), 401, "is revoked").await;
}
