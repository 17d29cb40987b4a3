//! OIDC tokens, against issuers that the tests start.

mod issuer;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ring::hmac;
use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_apiserver::authn::oidc::{Flags, Limits, Oidc, Source};
use skiff_apiserver::authn::token;
use skiff_client::grpc::{GrpcApi, Said, Server as Endpoint};
use skiff_client::rest::Rest;
use skiff_client::{Api, RestApi, Target, WriteOptions};
use skiff_proto::Resource;
use tokio::net::TcpListener;

use self::issuer::{DISCOVERY, Issuer, Key, now};
use crate::grpc::TlsServer;
use crate::support::value;

const API_AUDIENCE: &str = "https://cluster.test";
const HOUR: Duration = Duration::from_secs(3600);
/// Nothing in a test depends on the time that it takes.
const LIMITS: Limits =
    Limits { fetch_timeout: HOUR, min_fetch_interval: Duration::ZERO, max_key_age: HOUR };
const AUTHENTICATION: &str = "authentication.k8s.io";

struct Cluster {
    tls: TlsServer,
    oidc: Arc<Oidc>,
    dir: tempfile::TempDir,
}

impl Cluster {
    async fn start(source: impl FnOnce(PathBuf) -> Source, limits: Limits) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let source = source(dir.path().join("authentication.yaml"));
        let oidc = Arc::new(Oidc::load(&source, vec![API_AUDIENCE.into()], limits).unwrap());
        let key = skiff_kit::pki::load_or_create_key(dir.path(), "tokens").unwrap();
        let tokens = Some(Arc::new(token::Issuer::new(API_AUDIENCE.into(), &key).unwrap()));
        let config = Config { oidc: Some(oidc.clone()), tokens, ..Config::default() };
        Self { tls: TlsServer::with(config).await, oidc, dir }
    }

    async fn with_file(fields: Value, limits: Limits) -> Self {
        let source = |path| {
            std::fs::write(&path, file(fields)).unwrap();
            Source::File(path)
        };
        Self::start(source, limits).await
    }

    fn reload(&self, text: &str) -> Result<bool, String> {
        std::fs::write(self.dir.path().join("authentication.yaml"), text).unwrap();
        self.oidc.reload().map_err(|error| error.to_string())
    }

    fn without_certificate(&self) -> Endpoint {
        let endpoint = self.tls.endpoint("unused", None);
        Endpoint { cert_pem: String::new(), key_pem: String::new(), ..endpoint }
    }

    /// The user or the status code, which must be the same over REST and gRPC.
    async fn whoami(&self, token: &str) -> Result<Value, u16> {
        let said = Said::new(&[("authorization".into(), format!("Bearer {token}"))]).unwrap();
        let endpoint = self.without_certificate();
        let rest: Arc<dyn Api> = RestApi::new(&endpoint, &said).unwrap();
        let grpc: Arc<dyn Api> = GrpcApi::connect_saying(&endpoint, said).await.unwrap();
        let target = Target::all(&Resource::new(AUTHENTICATION, "v1", "selfsubjectreviews"), "");
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
        let mut results = Vec::new();
        for api in [rest, grpc] {
            let json = Bytes::from(review.to_string());
            let result = api.create(&target, json, &WriteOptions::default()).await;
            let user = result.map(|written| value(&written.object)["status"]["userInfo"].take());
            results.push(user.map_err(|status| status.code));
        }
        assert_eq!(results[0], results[1]);
        results.remove(0)
    }

    async fn review(&self, spec: Value) -> Value {
        let resource = Resource::new(AUTHENTICATION, "v1", "tokenreviews");
        let review =
            json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": spec});
        value(&self.tls.server.create(&resource, "", review).await.unwrap())["status"].take()
    }

    async fn assert_accepted(&self, token: &str) {
        let status = self.review(json!({"token": token})).await;
        assert_eq!(status["authenticated"], true, "{status}");
    }

    async fn assert_rejected(&self, token: &str, expected: &str) {
        let status = self.review(json!({"token": token})).await;
        let error = status["error"].as_str().unwrap_or_default();
        assert!(
            status["authenticated"] != true && error.contains(expected),
            "{expected}: {status}"
        );
        assert_eq!(self.whoami(token).await, Err(401), "{expected}");
    }
}

fn file(mut fields: Value) -> String {
    fields["apiVersion"] = "apiserver.config.k8s.io/v1".into();
    fields["kind"] = "AuthenticationConfiguration".into();
    fields.to_string()
}

/// An entry of `jwt` for the issuer, changed by a merge patch.
fn jwt(issuer: &Issuer, patch: Value) -> Value {
    let mut jwt = json!({
        "issuer": {"url": issuer.url, "certificateAuthority": issuer.ca_pem, "audiences": ["skiff"]},
        "claimMappings": {"username": {"claim": "sub", "prefix": ""}},
    });
    json_patch::merge(&mut jwt, &patch);
    jwt
}

async fn cluster_of(issuer: &Issuer, limits: Limits) -> Cluster {
    Cluster::with_file(json!({"jwt": [jwt(issuer, json!({}))]}), limits).await
}

#[tokio::test]
async fn the_flags_configure_one_issuer() {
    let (rsa, ec) = (Key::new("rsa", "RS256"), Key::new("ec", "ES256"));
    let issuer = Issuer::start(&[&rsa, &ec]).await;
    let ca_file = issuer.dir.path().join("bundle.pem");
    std::fs::write(&ca_file, &issuer.ca_pem).unwrap();
    let flags = Flags {
        issuer_url: issuer.url.clone(),
        client_id: "skiff".into(),
        ca_file: Some(ca_file),
        groups_claim: "groups".into(),
        groups_prefix: "oidc:".into(),
        required_claims: vec![("hd".into(), "example.com".into())],
        ..Flags::default()
    };
    let cluster = Cluster::start(|_| Source::Flags(Box::new(flags)), LIMITS).await;
    assert_eq!(issuer.requests(), 0);

    let claims = issuer.claims(json!({"hd": "example.com", "groups": ["dev"], "jti": "7"}));
    let token = rsa.sign(&claims);
    let expected = json!({
        "username": format!("{}#jane", issuer.url),
        "groups": ["oidc:dev", "system:authenticated"],
        "extra": {"authentication.kubernetes.io/credential-id": ["JTI=7"]},
    });
    assert_eq!(cluster.whoami(&token).await, Ok(expected));
    cluster.assert_rejected(&ec.sign(&claims), "algorithm ES256 is not allowed").await;
    cluster.assert_rejected(&rsa.sign(&issuer.claims(json!({}))), "required claim \"hd\"").await;

    let status = cluster.review(json!({"token": token, "audiences": ["x", API_AUDIENCE]})).await;
    assert_eq!(status["audiences"], json!([API_AUDIENCE]));
    let status = cluster.review(json!({"token": token, "audiences": ["skiff"]})).await;
    assert_ne!(status["authenticated"], true);
}

#[tokio::test]
async fn every_supported_algorithm_verifies() {
    let names = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384"];
    let keys = names.map(|name| Key::new(name, name));
    let issuer = Issuer::start(&keys.each_ref()).await;
    let cluster = cluster_of(&issuer, LIMITS).await;
    let claims = issuer.claims(json!({}));
    for (key, name) in keys.iter().zip(names) {
        cluster.assert_accepted(&key.sign(&claims)).await;
        let without_id = issuer::token(json!({"alg": name}), &claims, |text| key.signature(text));
        cluster.assert_accepted(&without_id).await;
    }
}

#[tokio::test]
async fn registered_claims_are_checked() {
    let key = Key::new("a", "ES256");
    let issuer = Issuer::start(&[&key]).await;
    let cluster = cluster_of(&issuer, LIMITS).await;
    for patch in [json!({"aud": ["other", "skiff"]}), json!({"nbf": now() + 30})] {
        cluster.assert_accepted(&key.sign(&issuer.claims(patch))).await;
    }
    for (patch, expected) in [
        (json!({"iss": format!("{}/", issuer.url)}), "invalid bearer token"),
        (json!({"iss": [issuer.url]}), "invalid bearer token"),
        (json!({"iss": null}), "invalid bearer token"),
        (json!({"aud": "other"}), "none of the expected audiences"),
        (json!({"aud": []}), "none of the expected audiences"),
        (json!({"aud": null}), "Missing required claim: aud"),
        (json!({"exp": now() - 2}), "has expired"),
        (json!({"exp": null}), "Missing required claim: exp"),
        (json!({"nbf": now() + 3000}), "not valid yet"),
    ] {
        cluster.assert_rejected(&key.sign(&issuer.claims(patch)), expected).await;
    }
}

#[tokio::test]
async fn tokens_that_the_issuer_did_not_sign_are_rejected() {
    let (rsa, ec) = (Key::new("rsa", "RS256"), Key::new("ec", "ES256"));
    let issuer = Issuer::start(&[&rsa, &ec]).await;
    let cluster = cluster_of(&issuer, LIMITS).await;
    let claims = issuer.claims(json!({}));
    let with_hmac = |header: Value, secret: &[u8]| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        issuer::token(header, &claims, |text| hmac::sign(&key, text).as_ref().to_vec())
    };
    let unsigned = |header: Value| issuer::token(header, &claims, |_| Vec::new());
    let signed = |header: Value| issuer::token(header, &claims, |text| ec.signature(text));
    let other_claims = issuer::encode(issuer.claims(json!({"sub": "root"})).to_string());
    let altered = ec.sign(&claims).replace(&issuer::encode(claims.to_string()), &other_claims);
    let (no_key, no_hmac) = ("no key of the issuer", "HS256 is not allowed");
    for (token, expected) in [
        (unsigned(json!({"alg": "none"})), "unknown algorithm"),
        (unsigned(json!({"alg": "RS256", "kid": "rsa"})), no_key),
        (with_hmac(json!({"alg": "HS256", "kid": "rsa"}), rsa.public_bytes()), no_hmac),
        (with_hmac(json!({"alg": "HS256"}), b"secret"), no_hmac),
        (signed(json!({"alg": "RS256", "kid": "ec"})), no_key),
        (signed(json!({"alg": "ES384", "kid": "ec"})), no_key),
        (signed(json!({"alg": "ES256", "kid": "ec", "crit": ["x"], "x": "y"})), "malformed"),
        (Key::new("rsa", "PS256").sign(&claims), no_key),
        (Key::new("ec", "ES256").sign(&claims), no_key),
        (altered, no_key),
    ] {
        cluster.assert_rejected(&token, expected).await;
    }
}

#[tokio::test]
async fn an_unknown_key_is_fetched_and_replaces_the_old_one() {
    let (old, new) = (Key::new("old", "ES256"), Key::new("new", "ES256"));
    let issuer = Issuer::start(&[&old]).await;
    let cluster = cluster_of(&issuer, LIMITS).await;
    let claims = issuer.claims(json!({}));
    cluster.assert_accepted(&old.sign(&claims)).await;

    issuer.set("/keys", "broken");
    cluster.assert_rejected(&new.sign(&claims), "cannot fetch the issuer's keys").await;
    let requests = issuer.requests();
    cluster.assert_accepted(&old.sign(&claims)).await;
    assert_eq!(issuer.requests(), requests);

    issuer.publish(&[&new]);
    cluster.assert_accepted(&new.sign(&claims)).await;
    cluster.assert_rejected(&old.sign(&claims), "no key of the issuer").await;
}

#[tokio::test]
async fn unknown_keys_cause_one_fetch_per_interval() {
    let issuer = Issuer::start(&[]).await;
    let cluster = cluster_of(&issuer, Limits { min_fetch_interval: HOUR, ..LIMITS }).await;
    let token = Key::new("unknown", "ES256").sign(&issuer.claims(json!({})));
    let attempts = (0..10).map(|_| cluster.assert_rejected(&token, "no key of the issuer"));
    futures_util::future::join_all(attempts).await;
    assert_eq!(issuer.requests(), 3, "discovery, a redirect and the keys");
}

#[tokio::test]
async fn a_withdrawn_key_stops_working_once_the_cache_is_old() {
    let key = Key::new("a", "ES256");
    let issuer = Issuer::start(&[&key]).await;
    let limits = Limits { min_fetch_interval: HOUR, max_key_age: Duration::ZERO, ..LIMITS };
    let cluster = cluster_of(&issuer, limits).await;
    let claims = issuer.claims(json!({}));
    cluster.assert_accepted(&key.sign(&claims)).await;
    issuer.publish(&[]);
    cluster.assert_accepted(&key.sign(&claims)).await;
    // An unknown key waits for the fetch that the last token started.
    cluster.assert_rejected(&Key::new("b", "ES256").sign(&claims), "no key").await;
    cluster.assert_rejected(&key.sign(&claims), "no key").await;
}

#[tokio::test]
async fn bad_responses_of_an_issuer_reject_the_token() {
    let key = Key::new("a", "ES256");
    let (issuer, other) = (Issuer::start(&[&key]).await, Issuer::start(&[]).await);
    let cluster = cluster_of(&issuer, LIMITS).await;
    let token = key.sign(&issuer.claims(json!({})));
    let discovery = |name: &str, jwks_uri: String| json!({"issuer": name, "jwks_uri": jwks_uri});
    let (url, keys) = (&issuer.url, format!("{}/keys", issuer.url));
    for (page, expected) in [
        (discovery(&other.url, keys.clone()).to_string(), "names another issuer"),
        (discovery(url, keys.replace("https", "http")).to_string(), "does not use HTTPS"),
        (discovery(url, format!("{}/keys", other.url)).to_string(), "invalid peer certificate"),
        (discovery(url, format!("{url}/missing")).to_string(), "404 Not Found"),
        (DISCOVERY.to_owned(), "too many redirects"),
        (" ".repeat(2 << 20), "length limit exceeded"),
    ] {
        issuer.set(DISCOVERY, page);
        cluster.assert_rejected(&token, expected).await;
    }
}

#[tokio::test]
async fn an_issuer_that_hangs_delays_only_its_own_tokens() {
    let key = Key::new("a", "ES256");
    let issuer = Issuer::start(&[&key]).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", silent.local_addr().unwrap());
    let fields =
        json!({"jwt": [jwt(&issuer, json!({"issuer": {"url": url}})), jwt(&issuer, json!({}))]});
    let stuck = key.sign(&issuer.claims(json!({"iss": url})));

    let cluster = Cluster::with_file(fields.clone(), LIMITS).await;
    let meanwhile = async {
        let _connection = silent.accept().await.unwrap();
        cluster.assert_accepted(&key.sign(&issuer.claims(json!({})))).await;
    };
    tokio::select! {
        status = cluster.review(json!({"token": stuck})) => panic!("{status}"),
        () = meanwhile => {}
    }

    let limits = Limits { fetch_timeout: Duration::from_millis(20), ..LIMITS };
    Cluster::with_file(fields, limits).await.assert_rejected(&stuck, "did not respond").await;
}

#[tokio::test]
async fn expressions_map_and_validate_the_users_of_one_issuer() {
    let (key, other_key) = (Key::new("a", "ES256"), Key::new("a", "ES256"));
    let (issuer, other) = (Issuer::start(&[&key]).await, Issuer::start(&[&other_key]).await);
    let name = "https://login.test";
    issuer.set("/elsewhere", json!({"issuer": name, "jwks_uri": format!("{}/keys", issuer.url)}));
    let settings = json!({
        "issuer": {"url": name, "discoveryURL": format!("{}/elsewhere", issuer.url),
            "audiences": ["a", "skiff"], "audienceMatchPolicy": "MatchAny"},
        "claimValidationRules": [
            {"expression": "claims.?email_verified.orValue(true) == true", "message": "unverified"},
        ],
        "claimMappings": {
            "username": {"claim": null, "prefix": null, "expression": "claims.email"},
            "groups": {"expression": "claims.roles.split(',').map(r, r)"},
            "uid": {"claim": "sub"},
            "extra": [
                {"key": "example.com/tenant", "valueExpression": "claims.org.id"},
                {"key": "example.com/empty", "valueExpression": "claims.?none.orValue('')"},
            ],
        },
        "userValidationRules": [
            {"expression": "user.groups.all(g, !g.startsWith('system:'))", "message": "reserved"},
        ],
    });
    let fields = json!({"jwt": [jwt(&issuer, settings), jwt(&other, json!({}))]});
    let cluster = Cluster::with_file(fields, LIMITS).await;
    let claims = |patch: Value| {
        let own =
            json!({"iss": name, "email": "j@example.com", "roles": "a,b", "org": {"id": "t"}});
        let mut claims = issuer.claims(own);
        json_patch::merge(&mut claims, &patch);
        claims
    };
    let expected = json!({"username": "j@example.com", "uid": "jane",
        "groups": ["a", "b", "system:authenticated"], "extra": {"example.com/tenant": ["t"]}});
    assert_eq!(cluster.whoami(&key.sign(&claims(json!({})))).await, Ok(expected));
    for (patch, expected) in [
        (json!({"email_verified": false}), "failed: unverified"),
        (json!({"roles": "a,system:masters"}), "failed: reserved"),
        (json!({"roles": null}), "no such key: roles"),
        (json!({"email": 7}), "the username must be a string"),
    ] {
        cluster.assert_rejected(&key.sign(&claims(patch)), expected).await;
    }
    cluster.assert_accepted(&other_key.sign(&other.claims(json!({})))).await;
    cluster.assert_rejected(&other_key.sign(&claims(json!({}))), "no key of the issuer").await;
}

#[tokio::test]
async fn a_reload_applies_only_a_valid_file_and_keeps_the_keys() {
    let key = Key::new("a", "ES256");
    let issuer = Issuer::start(&[&key]).await;
    let cluster = cluster_of(&issuer, LIMITS).await;
    let token = key.sign(&issuer.claims(json!({})));
    let username = async || cluster.whoami(&token).await.map(|mut user| user["username"].take());
    assert_eq!(username().await, Ok(json!("jane")));

    issuer.set("/keys", "broken");
    let prefixed = jwt(&issuer, json!({"claimMappings": {"username": {"prefix": "new:"}}}));
    let prefixed = file(json!({"jwt": [prefixed]}));
    assert_eq!(cluster.reload(&prefixed), Ok(true));
    assert_eq!(cluster.reload(&prefixed), Ok(false));
    assert!(cluster.reload(&file(json!({"jwt": [{}]}))).unwrap_err().contains("Required value"));
    let anonymous = file(json!({"anonymous": {"enabled": false}}));
    assert!(cluster.reload(&anonymous).unwrap_err().contains("requires a restart"));
    assert_eq!(username().await, Ok(json!("new:jane")));

    assert_eq!(cluster.reload(&file(json!({}))), Ok(true));
    assert_eq!(username().await, Err(401));
}

#[tokio::test]
async fn the_anonymous_section_selects_the_open_paths() {
    for (anonymous, expected) in [
        (json!(null), [200, 200, 401]),
        (json!({"enabled": true}), [200, 200, 401]),
        (json!({"enabled": true, "conditions": [{"path": "/livez"}]}), [200, 401, 401]),
        (json!({"enabled": true, "conditions": [{"path": "/openid/v1/jwks"}]}), [401, 401, 403]),
        (json!({"enabled": false}), [401, 401, 401]),
    ] {
        let cluster = Cluster::with_file(json!({"anonymous": anonymous}), LIMITS).await;
        let rest = Rest::new(&cluster.without_certificate(), &Said::default()).unwrap();
        let code = async |path| rest.send("GET", path, "", Bytes::new()).await.unwrap().code;
        assert_eq!(
            [code("/livez").await, code("/version").await, code("/openid/v1/jwks").await],
            expected,
            "{anonymous}"
        );
    }
}
