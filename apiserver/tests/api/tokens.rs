//! Service account tokens: issuers, audiences, keys and the extension of pod tokens.

use std::process::Command;
use std::sync::Arc;
use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_apiserver::authn::token::jwt::{SigningKey, VerifyingKey};
use skiff_apiserver::authn::token::{Bound, Claims, Issuer, Options, Reference};
use skiff_client::WriteOptions;
use skiff_proto::Timestamp;
use skiff_proto::resource::{PODS, SERVICE_ACCOUNTS};

use crate::audit::Audited;
use crate::support::{Server, one, value};

const OWN: &str = "https://kubernetes.default.svc";
const EXTERNAL: &str = "https://issuer.test";
const P256: &str = "ecparam -genkey -name prime256v1";
const YEAR: i64 = 365 * 24 * 3600;

fn openssl(line: &str) -> String {
    let output = Command::new("openssl").args(line.split(' ')).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

fn issuer(key: &str, options: Options) -> Issuer {
    Issuer::with_options(OWN.into(), key, options).unwrap()
}

fn claims(audiences: &[String]) -> Claims {
    let serviceaccount = Reference { name: "bot".into(), uid: "1".into() };
    Claims {
        aud: audiences.to_vec(),
        exp: 5000,
        iat: 1000,
        nbf: 1000,
        sub: "system:serviceaccount:web:bot".into(),
        kubernetes: Bound { namespace: "web".into(), serviceaccount, ..Bound::default() },
        ..Claims::default()
    }
}

fn default_token(issuer: &Issuer) -> String {
    issuer.sign(claims(&issuer.default_audiences)).unwrap()
}

fn accepts(issuer: &Issuer, token: &str) -> Result<(), String> {
    issuer.read(token, &issuer.api_audiences, 1000).map(drop)
}

fn part(token: &str, index: usize) -> Value {
    let text = URL_SAFE_NO_PAD.decode(token.split('.').nth(index).unwrap()).unwrap();
    serde_json::from_slice(&text).unwrap()
}

#[test]
fn a_token_is_valid_for_its_time_audience_and_account() {
    let issuer = issuer(&openssl(P256), Options::default());
    let token = default_token(&issuer);
    let read = |now, audience: &str| {
        issuer.read(&token, &["x".into(), audience.into()], now).map(|(_, audiences)| audiences)
    };
    assert_eq!(read(5059, OWN).unwrap(), [OWN]);
    assert!(read(5060, OWN).unwrap_err().contains("expired"));
    assert!(read(900, OWN).unwrap_err().contains("not valid yet"));
    assert!(read(1000, "vault").unwrap_err().contains("audiences"));
    assert_eq!(claims(&[]).account(), Ok(("web", "bot")));
    Claims { sub: "system:serviceaccount:web:admin".into(), ..claims(&[]) }.account().unwrap_err();
}

#[test]
fn each_type_of_key_signs_and_only_its_signature_counts() {
    let own = openssl(P256);
    let plain = issuer(&own, Options::default());
    for (generate, algorithm) in [
        ("genrsa -traditional 2048", "RS256"),
        (P256, "ES256"),
        ("ecparam -genkey -name secp384r1", "ES384"),
    ] {
        let key = openssl(generate);
        let signing_key = Some(SigningKey::from_pem(&key).unwrap());
        let signer = issuer(&own, Options { signing_key, ..Options::default() });
        let token = default_token(&signer);
        assert_eq!(part(&token, 0)["alg"], algorithm);
        assert_eq!(accepts(&signer, &token), Ok(()));
        assert_eq!(accepts(&signer, &default_token(&plain)), Ok(()));
        assert!(accepts(&plain, &token).unwrap_err().contains("unknown key"));

        let verifying_keys = VerifyingKey::all_from_pem(&key.repeat(2)).unwrap();
        let verifier = issuer(&own, Options { verifying_keys, ..Options::default() });
        assert_eq!(accepts(&verifier, &token), Ok(()));
        let published = verifier.jwks()["keys"].as_array().unwrap().clone();
        assert_eq!(published.len(), 2);
        assert_eq!(published[1]["kid"], part(&token, 0)["kid"]);

        let [header, payload, signature] = token.split('.').collect::<Vec<_>>()[..] else {
            panic!("{token}")
        };
        let encode = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let mut changed = part(&token, 1);
        changed["exp"] = 6000.into();
        for bad in [
            String::new(),
            "..".into(),
            token[..token.len() - 1].into(),
            format!("{header}.{}.{signature}", encode(changed)),
            format!("{}.{payload}.", encode(json!({"alg": "none"}))),
            format!("{}.{payload}.{signature}", encode(json!({"alg": "HS256"}))),
            format!("{token}.{token}"),
        ] {
            assert!(accepts(&signer, &bad).is_err(), "{bad}");
        }
    }
}

/// Servers of release 0.1.2 reject a token with any other ID.
#[test]
fn the_id_of_the_clusters_key_is_the_digest_of_its_point() {
    let jwks = issuer(&openssl(P256), Options::default()).jwks();
    let key = &jwks["keys"][0];
    let [x, y, id] =
        ["x", "y", "kid"].map(|name| URL_SAFE_NO_PAD.decode(key[name].as_str().unwrap()).unwrap());
    assert_eq!(ring::digest::digest(&ring::digest::SHA256, &[vec![4], x, y].concat()).as_ref(), id);
}

#[test]
fn existing_tokens_stay_valid_with_other_issuers_and_audiences() {
    let key = openssl(P256);
    let with = |issuers: &[&str], audiences: &[&str]| {
        let list =
            |items: &[&str]| -> Vec<String> { items.iter().map(|&item| item.into()).collect() };
        issuer(
            &key,
            Options { issuers: list(issuers), audiences: list(audiences), ..Options::default() },
        )
    };
    let (plain, prepared, moved) =
        (with(&[], &[]), with(&[OWN, EXTERNAL], &[]), with(&[EXTERNAL], &[]));
    let custom = with(&[EXTERNAL], &["a", "b"]);
    for server in [&prepared, &moved, &custom] {
        assert_eq!(accepts(server, &default_token(&plain)), Ok(()));
        assert_eq!(accepts(server, &default_token(server)), Ok(()));
    }
    // The two steps in which several servers change the issuer.
    assert_eq!(accepts(&plain, &default_token(&prepared)), Ok(()));
    assert_eq!(accepts(&prepared, &default_token(&moved)), Ok(()));
    assert!(accepts(&plain, &default_token(&moved)).unwrap_err().contains("issuer"));

    let payload = part(&default_token(&custom), 1);
    assert_eq!((&payload["iss"], &payload["aud"]), (&json!(EXTERNAL), &json!(["a", "b"])));
    assert_eq!(custom.configuration("https://server")["issuer"], EXTERNAL);
    let jwks_uri = Some(format!("{EXTERNAL}/keys"));
    let published = issuer(&key, Options { jwks_uri, ..Options::default() });
    assert_eq!(published.configuration("https://server")["jwks_uri"], "https://issuer.test/keys");
}

#[tokio::test]
async fn a_request_for_an_earlier_account_of_the_same_name_gets_no_token() {
    let server = Server::with(Config {
        tokens: Some(Arc::new(issuer(&openssl(P256), Options::default()))),
        ..Config::default()
    })
    .await;
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "bot"}});
    let account = server.create(&SERVICE_ACCOUNTS, "default", account).await.unwrap();
    for (uid, error) in [(account.uid(), None), ("earlier", Some(409))] {
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
                             "metadata": {"uid": uid}, "spec": {}});
        let target = one(&SERVICE_ACCOUNTS, "bot").subresource("token");
        let body = Bytes::from(request.to_string());
        let result = server.api.create(&target, body, &WriteOptions::default()).await;
        assert_eq!(result.err().map(|status| status.code), error);
    }
}

#[tokio::test]
async fn only_the_token_that_admission_mounts_is_extended() {
    for disable_extension in [false, true] {
        let issuer = issuer(&openssl(P256), Options { disable_extension, ..Options::default() });
        let server =
            Server::with(Config { tokens: Some(Arc::new(issuer)), ..Config::default() }).await;
        server.pod("web").await;
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "name": "web"});
        for (spec, is_mounted) in [
            (json!({"boundObjectRef": pod, "expirationSeconds": 3607}), true),
            (json!({"boundObjectRef": pod, "expirationSeconds": 3607, "audiences": [OWN]}), true),
            (
                json!({"boundObjectRef": pod, "expirationSeconds": 3607, "audiences": [OWN, "vault"]}),
                false,
            ),
            (json!({"boundObjectRef": pod, "expirationSeconds": 3600}), false),
            (json!({"expirationSeconds": 3607}), false),
        ] {
            let target = one(&SERVICE_ACCOUNTS, "default").subresource("token");
            let body = Bytes::from(json!({"spec": spec}).to_string());
            let written = server.api.create(&target, body, &WriteOptions::default()).await.unwrap();
            let status = value(&written.object)["status"].take();
            let payload = part(status["token"].as_str().unwrap(), 1);
            let issued = payload["iat"].as_i64().unwrap();
            let requested = issued + spec["expirationSeconds"].as_i64().unwrap();
            let reported = Timestamp::parse(status["expirationTimestamp"].as_str().unwrap());
            assert_eq!(reported.unwrap().unix(), requested, "{spec}");
            let expected = match is_mounted && !disable_extension {
                true => json!([issued + YEAR, requested]),
                false => json!([requested, null]),
            };
            assert_eq!(
                json!([payload["exp"], payload["kubernetes.io"]["warnafter"]]),
                expected,
                "{spec}"
            );
        }
    }
}

#[tokio::test]
async fn a_stale_token_is_audited_and_counted_and_ends_with_its_pod() {
    let issuer = Arc::new(issuer(&openssl(P256), Options::default()));
    let policy = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata, omitStages: [RequestReceived]}]";
    let audited =
        Audited::with(policy, Config { tokens: Some(issuer.clone()), ..Config::default() }).await;
    let server = &audited.tls.server;
    let pod = server.pod("web").await;
    let account = server.api.get(&one(&SERVICE_ACCOUNTS, "default")).await.unwrap();
    let reference = |name: &str, uid: &str| Reference { name: name.into(), uid: uid.into() };
    let user = "system:serviceaccount:default:default";
    let headers = |age: i64| {
        let iat = Timestamp::seconds(SystemTime::now()).unix() - age;
        let kubernetes = Bound {
            namespace: "default".into(),
            pod: Some(reference("web", pod.uid())),
            serviceaccount: reference("default", account.uid()),
            ..Bound::default()
        };
        let token =
            Claims { iat, exp: iat + 3607, sub: user.into(), kubernetes, ..claims(&[OWN.into()]) };
        json!({"Authorization": format!("Bearer {}", issuer.sign(token).unwrap())})
    };
    let (fresh, stale) = (headers(0), headers(86_400));
    for (line, headers) in [("GET /version", &fresh), ("GET /api", &stale), ("GET /api", &stale)] {
        assert_eq!(audited.send(line, headers, &Value::Null).await.status(), 200);
    }
    for event in audited.events_of(user, 3).await {
        let annotation = event["annotations"]["authentication.k8s.io/stale-token"].as_str();
        let prefix = format!("subject: {user}, seconds after warning threshold: 8");
        let expected = (event["requestURI"] == "/api").then_some(true);
        assert_eq!(annotation.map(|text| text.starts_with(&prefix)), expected, "{event}");
    }
    let page = audited.send("GET /metrics", &json!({}), &Value::Null).await;
    let page = http_body_util::BodyExt::collect(page.into_body()).await.unwrap().to_bytes();
    for line in ["serviceaccount_valid_tokens_total 1\n", "serviceaccount_stale_tokens_total 2\n"] {
        assert!(String::from_utf8_lossy(&page).contains(line), "{line}");
    }
    server.delete(&one(&PODS, "web")).await.unwrap();
    server.core.ready().await.unwrap();
    assert_eq!(audited.send("GET /api", &stale, &Value::Null).await.status(), 401);
}
