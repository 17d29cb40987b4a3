//! HTTP requests to the CA.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{CONTENT_TYPE, RETRY_AFTER, USER_AGENT};
use http::{HeaderMap, Request, Response, StatusCode};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use parking_lot::Mutex;
use serde_json::Value;
use skiff_kit::http::{Client, ClientOptions, client_with_body, read_body};
use skiff_kit::tls::bundle;
use skiff_proto::Timestamp;

use super::error::{AcmeError, BoxError};
use crate::config::acme::Settings;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// A client for one order or one query.
#[derive(Clone)]
pub struct Transport {
    client: Client<BodyWrapper<Bytes>>,
    /// From the last response that asked the client to slow down.
    retry_after: Arc<Mutex<Option<Duration>>>,
}

/// The CA's suggestion for renewing a certificate.
#[derive(Debug, PartialEq)]
pub struct Suggestion {
    pub window: Range<SystemTime>,
    pub retry_after: Option<Duration>,
}

pub async fn read_file(path: &Path) -> Result<String, AcmeError> {
    let text = tokio::fs::read_to_string(path).await;
    text.map_err(|error| AcmeError::File(path.to_owned(), error.into()))
}

impl Transport {
    pub async fn new(settings: &Settings) -> Result<Self, AcmeError> {
        let tls = match &settings.ca_file {
            Some(path) => bundle::client(&read_file(path).await?, None)
                .map_err(|error| AcmeError::File(path.clone(), error.into()))?,
            None => bundle::host_client(None, None).map_err(AcmeError::HostCas)?,
        };
        let options = ClientOptions { tls: Some(tls), use_proxy: true, connect_timeout: None };
        Ok(Self { client: client_with_body(options), retry_after: Arc::default() })
    }

    pub fn retry_after(&self) -> Option<Duration> {
        *self.retry_after.lock()
    }

    async fn send(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Result<Response<Bytes>, BoxError> {
        let url = request.uri().clone();
        let exchange = async {
            let (parts, body) = self.client.request(request).await?.into_parts();
            let body = read_body(body, MAX_RESPONSE_BYTES).await?;
            Ok::<_, BoxError>(Response::from_parts(parts, body))
        };
        let response = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        let response = response.map_err(|_| format!("{url} did not respond in time"))?;
        let response =
            response.map_err(|error| format!("{url}: {}", crate::write::Chain(&*error)))?;
        let (status, headers) = (response.status(), response.headers());
        if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
            *self.retry_after.lock() = retry_after(headers);
        }
        let content_type = headers.get(CONTENT_TYPE).map(|value| value.as_bytes());
        let is_problem = content_type.is_some_and(|v| v.starts_with(b"application/problem+json"));
        if !status.is_success() && !is_problem {
            return Err(format!("{url} responded with {status}").into());
        }
        Ok(response)
    }

    async fn get(&self, url: &str) -> Result<Response<Value>, BoxError> {
        let request = Request::get(url).header(USER_AGENT, "skiff").body(BodyWrapper::default())?;
        let (parts, body) = self.send(request).await?.into_parts();
        if !parts.status.is_success() {
            return Err(format!("{url} responded with {}", parts.status).into());
        }
        Ok(Response::from_parts(parts, serde_json::from_slice(&body)?))
    }

    /// Fetches a certificate's renewal information. `None` if the CA does not offer any.
    pub async fn suggestion(
        &self,
        directory: &str,
        certificate_id: &str,
    ) -> Result<Option<Suggestion>, BoxError> {
        let directory = self.get(directory).await?;
        let Some(url) = directory.body()["renewalInfo"].as_str() else { return Ok(None) };
        let response = self.get(&format!("{}/{certificate_id}", url.trim_end_matches('/'))).await?;
        let time = |field: &str| {
            let text = response.body()["suggestedWindow"][field].as_str()?;
            Some(Timestamp::parse(text)?.system_time())
        };
        let window = time("start").zip(time("end")).filter(|(start, end)| start < end);
        let (start, end) = window.ok_or("the suggested renewal window is invalid")?;
        Ok(Some(Suggestion { window: start..end, retry_after: retry_after(response.headers()) }))
    }
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    match text.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok(),
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let transport = self.clone();
        Box::pin(async move {
            let response = transport.send(request).await.map_err(instant_acme::Error::Other)?;
            let (parts, body) = response.into_parts();
            Ok(BytesResponse { parts, body: Box::new(body) })
        })
    }
}
