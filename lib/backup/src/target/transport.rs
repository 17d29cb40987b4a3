//! skiff's HTTP client as the transport of `object_store`, whose own would add reqwest to the build.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use async_trait::async_trait;
use http_body_util::BodyExt;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use skiff_kit::http::{Client, ClientOptions, client_with_body};
use skiff_kit::tls::{bundle, unverified};

use super::Bucket;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone)]
pub struct Transport {
    client: Client<HttpRequestBody>,
    timeout: Duration,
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
        Ok(Self { client: client_with_body(options), timeout: bucket.timeout })
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &object_store::ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = tokio::time::timeout(self.timeout, self.client.request(request)).await;
        let response = response.map_err(|_| HttpError::new(HttpErrorKind::Timeout, timed_out()))?;
        let response = response.map_err(|error| match error.is_connect() {
            true => flatten(HttpErrorKind::Connect, error.source().unwrap_or(&error)),
            false => flatten(HttpErrorKind::Interrupted, error.source().unwrap_or(&error)),
        })?;
        let interrupted = |error: hyper::Error| flatten(HttpErrorKind::Interrupted, &error);
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(interrupted))))
    }
}

pub fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the server did not respond within --s3-timeout")
}

fn flatten(kind: HttpErrorKind, error: &dyn Error) -> HttpError {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    let texts: Vec<_> = chain.map(ToString::to_string).collect();
    HttpError::new_boxed(kind, texts.join(": ").into())
}
