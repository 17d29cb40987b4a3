//! skiff's HTTP client as the transport of `object_store`, whose own would add reqwest to the build.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use skiff_kit::http::{Client, ClientOptions, client_with_body};
use skiff_kit::tls::{bundle, unverified};

use super::Bucket;
use super::session::{Attempts, Retries};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const TRANSIENT: [u16; 6] = [408, 429, 500, 502, 503, 504];

#[derive(Debug, Clone)]
pub struct Transport {
    client: Client<HttpRequestBody>,
    timeout: Duration,
    retries: Arc<Retries>,
}

impl Transport {
    pub fn new(bucket: &Bucket) -> io::Result<Self> {
        let is_https = bucket.endpoint.starts_with("https://");
        let tls = is_https.then(|| match bucket.skip_verify {
            true => unverified::client(),
            false => bundle::host_client(bucket.ca_pem.as_deref(), None),
        });
        let tls = tls.transpose().map_err(io::Error::other)?;
        let uri: http::Uri = bucket.endpoint.parse().map_err(io::Error::other)?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_loopback =
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let options =
            ClientOptions { tls, use_proxy: !is_loopback, connect_timeout: Some(CONNECT_TIMEOUT) };
        let retries = bucket.session.retries.clone();
        Ok(Self { client: client_with_body(options), timeout: bucket.timeout, retries })
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let timeout = self.retries.timeout(
            self.timeout,
            matches!(*request.method(), http::Method::PUT | http::Method::POST),
        );
        let response = tokio::time::timeout(timeout, self.client.request(request)).await;
        let response = response.map_err(|_| HttpError::new(HttpErrorKind::Timeout, timed_out()))?;
        let response = response.map_err(|error| match error.is_connect() {
            true => flatten(HttpErrorKind::Connect, error.source().unwrap_or(&error)),
            false => flatten(HttpErrorKind::Interrupted, error.source().unwrap_or(&error)),
        })?;
        let interrupted = |error: hyper::Error| flatten(HttpErrorKind::Interrupted, &error);
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(interrupted))))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &object_store::ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() == http::Method::PUT {
            // Object Lock requires a checksum, and this is the one that every server knows.
            let (mut body, mut md5) = (request.body().clone(), Md5::new());
            while let Some(frame) = body.frame().await {
                md5.update(frame?.into_data().unwrap_or_default());
            }
            let value = data_encoding::BASE64.encode(&md5.finalize()).try_into();
            let value = value.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
            request.headers_mut().insert("content-md5", value);
        }
        let mut attempts = Attempts::default();
        loop {
            let result = self.send(request.clone()).await;
            let problem = match result.as_ref().map(HttpResponse::status) {
                Ok(status) if !TRANSIENT.contains(&status.as_u16()) => {
                    self.retries.responded();
                    return result;
                }
                Ok(status) => status.to_string(),
                Err(error) => error.to_string(),
            };
            if !self.retries.wait(&mut attempts, &problem).await {
                return result;
            }
        }
    }
}

pub fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the server did not respond in time (see --s3-timeout)")
}

fn flatten(kind: HttpErrorKind, error: &dyn Error) -> HttpError {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    let texts: Vec<_> = chain.map(ToString::to_string).collect();
    HttpError::new_boxed(kind, texts.join(": ").into())
}
