//! An OpenID Connect issuer on loopback, and the keys that sign its tokens.

use std::collections::HashMap;
use std::convert::Infallible;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, KeyPair, RsaKeyPair, RsaPublicKeyComponents};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use skiff_kit::pki::{self, Ca, LEAF_LIFETIME};
use skiff_kit::tls::{ClientAuth, server_config};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

pub const DISCOVERY: &str = "/.well-known/openid-configuration";

pub struct Issuer {
    pub url: String,
    pub ca_pem: String,
    pub dir: tempfile::TempDir,
    /// By path. A page that starts with `/` is a redirect.
    pages: Arc<Mutex<HashMap<String, String>>>,
    requests: Arc<AtomicUsize>,
}

impl Issuer {
    pub async fn start(keys: &[&Key]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::load_or_create(dir.path(), "issuer").unwrap();
        let ips = vec!["127.0.0.1".parse().unwrap()];
        let request = pki::Request { common_name: "issuer".into(), ips, ..Default::default() };
        let identity = ca.issue(&request, LEAF_LIFETIME).unwrap();
        let tls = server_config(&identity, &ca.cert_pem, ClientAuth::Optional).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let (ca_pem, pages, requests) = (ca.cert_pem.clone(), Arc::default(), Arc::default());
        let issuer = Self { url, ca_pem, dir, pages, requests };
        let jwks_uri = format!("{}/moved", issuer.url);
        issuer.set(DISCOVERY, json!({"issuer": issuer.url, "jwks_uri": jwks_uri}));
        issuer.set("/moved", "/keys");
        issuer.publish(keys);

        let (pages, requests) = (issuer.pages.clone(), issuer.requests.clone());
        let service = service_fn(move |request: Request<Incoming>| {
            requests.fetch_add(1, Ordering::SeqCst);
            let page = pages.lock().unwrap().get(request.uri().path()).cloned();
            let response = match &page {
                None => Response::builder().status(404),
                Some(to) if to.starts_with('/') => {
                    Response::builder().status(302).header("location", to)
                }
                Some(_) => Response::builder(),
            };
            let body = Full::new(Bytes::from(page.unwrap_or_default()));
            std::future::ready(Ok::<_, Infallible>(response.body(body).unwrap()))
        });
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (accepting, service) = (acceptor.accept(stream), service.clone());
                tokio::spawn(async move {
                    let Ok(stream) = accepting.await else { return };
                    let builder = hyper::server::conn::http1::Builder::new();
                    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        issuer
    }

    pub fn set(&self, path: &str, page: impl ToString) {
        self.pages.lock().unwrap().insert(path.to_owned(), page.to_string());
    }

    /// Beside these, the key set has keys that must not be used.
    pub fn publish(&self, keys: &[&Key]) {
        let others = [json!({"kty": "oct", "k": encode("secret")}), json!({"kty": "new"})];
        let keys: Vec<Value> = others.into_iter().chain(keys.iter().map(|key| key.jwk())).collect();
        self.set("/keys", json!({"keys": keys}));
    }

    pub fn requests(&self) -> usize {
        self.requests.load(Ordering::SeqCst)
    }

    /// Valid claims, changed by a merge patch.
    pub fn claims(&self, patch: Value) -> Value {
        let mut claims =
            json!({"iss": self.url, "aud": "skiff", "sub": "jane", "exp": now() + 3600});
        json_patch::merge(&mut claims, &patch);
        claims
    }
}

pub fn now() -> u64 {
    jsonwebtoken::get_current_timestamp()
}

pub fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

pub fn token(header: Value, claims: &Value, sign: impl FnOnce(&[u8]) -> Vec<u8>) -> String {
    let message = format!("{}.{}", encode(header.to_string()), encode(claims.to_string()));
    format!("{message}.{}", encode(sign(message.as_bytes())))
}

/// ring cannot generate RSA keys, so openssl generates one for each test process.
static RSA_KEY: LazyLock<PrivatePkcs8KeyDer<'static>> = LazyLock::new(|| {
    let arguments = ["genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"];
    let output = Command::new("openssl").args(arguments).output().expect("openssl is installed");
    assert!(output.status.success(), "openssl: {}", String::from_utf8_lossy(&output.stderr));
    PrivatePkcs8KeyDer::from_pem_slice(&output.stdout).unwrap()
});

pub struct Key {
    id: &'static str,
    algorithm: &'static str,
    pair: Pair,
}

enum Pair {
    Rsa(Box<RsaKeyPair>),
    Ec(Box<EcdsaKeyPair>),
}

impl Key {
    /// Every EC key is new. All RSA keys are the same.
    pub fn new(id: &'static str, algorithm: &'static str) -> Self {
        let ec = |curve| {
            let random = SystemRandom::new();
            let der = EcdsaKeyPair::generate_pkcs8(curve, &random).unwrap();
            Pair::Ec(EcdsaKeyPair::from_pkcs8(curve, der.as_ref(), &random).unwrap().into())
        };
        let pair = match algorithm {
            "ES256" => ec(&signature::ECDSA_P256_SHA256_FIXED_SIGNING),
            "ES384" => ec(&signature::ECDSA_P384_SHA384_FIXED_SIGNING),
            _ => Pair::Rsa(RsaKeyPair::from_pkcs8(RSA_KEY.secret_pkcs8_der()).unwrap().into()),
        };
        Self { id, algorithm, pair }
    }

    pub fn public_bytes(&self) -> &[u8] {
        match &self.pair {
            Pair::Rsa(pair) => pair.public().as_ref(),
            Pair::Ec(pair) => pair.public_key().as_ref(),
        }
    }

    fn jwk(&self) -> Value {
        let mut jwk = match &self.pair {
            Pair::Rsa(pair) => {
                let RsaPublicKeyComponents::<Vec<u8>> { n, e } = pair.public().into();
                json!({"kty": "RSA", "n": encode(n), "e": encode(e), "alg": self.algorithm})
            }
            Pair::Ec(_) => {
                let point = &self.public_bytes()[1..];
                let (x, y) = point.split_at(point.len() / 2);
                let curve = format!("P-{}", x.len() * 8);
                json!({"kty": "EC", "crv": curve, "x": encode(x), "y": encode(y)})
            }
        };
        jwk["kid"] = self.id.into();
        jwk
    }

    pub fn signature(&self, message: &[u8]) -> Vec<u8> {
        let random = SystemRandom::new();
        match &self.pair {
            Pair::Ec(pair) => pair.sign(&random, message).unwrap().as_ref().to_vec(),
            Pair::Rsa(pair) => {
                let padding: &'static dyn signature::RsaEncoding = match self.algorithm {
                    "RS256" => &signature::RSA_PKCS1_SHA256,
                    "RS384" => &signature::RSA_PKCS1_SHA384,
                    "RS512" => &signature::RSA_PKCS1_SHA512,
                    "PS256" => &signature::RSA_PSS_SHA256,
                    "PS384" => &signature::RSA_PSS_SHA384,
                    _ => &signature::RSA_PSS_SHA512,
                };
                let mut signed = vec![0; pair.public().modulus_len()];
                pair.sign(padding, &random, message, &mut signed).unwrap();
                signed
            }
        }
    }

    pub fn sign(&self, claims: &Value) -> String {
        token(json!({"alg": self.algorithm, "kid": self.id}), claims, |text| self.signature(text))
    }
}
