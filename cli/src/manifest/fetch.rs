//! Manifests from the web: `apply -f https://...`.

use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use http::{StatusCode, Uri, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;

use super::files::{MAX_TEXT_BYTES, Text, text};

/// As Go's client.
const MAX_REDIRECTS: usize = 10;
/// For the whole of one manifest.
const TIMEOUT: Duration = Duration::from_secs(60);

pub fn is_url(name: &str) -> bool {
    name.starts_with("http://") || name.starts_with("https://")
}

pub async fn fetch(url: &str) -> anyhow::Result<Text> {
    let told = || format!("unable to read URL {url:?}");
    let fetched = tokio::time::timeout(TIMEOUT, follow(url)).await;
    let bytes = fetched.with_context(told)?.with_context(told)?;
    text(url.to_owned(), bytes.into())
}

async fn follow(url: &str) -> anyhow::Result<Bytes> {
    skiff_kit::tls::install_provider();
    let connector = HttpsConnectorBuilder::new().with_native_roots();
    let connector = connector.context("read this machine's CA certificates")?;
    let connector = connector.https_or_http().enable_http1().build();
    let client: Client<_, Empty<Bytes>> = Client::builder(TokioExecutor::new()).build(connector);
    let mut at: Uri = url.parse()?;
    for _ in 0..=MAX_REDIRECTS {
        let answer = client.get(at.clone()).await?;
        let location = answer.headers().get(header::LOCATION).and_then(|to| to.to_str().ok());
        match (answer.status(), location) {
            (status, Some(location)) if status.is_redirection() => at = next(&at, location)?,
            (StatusCode::OK, _) => {
                let limit = usize::try_from(MAX_TEXT_BYTES)?;
                let body = Limited::new(answer.into_body(), limit).collect().await;
                return Ok(body.map_err(anyhow::Error::from_boxed)?.to_bytes());
            }
            (status, _) => bail!("server reported {status}"),
        }
    }
    bail!("stopped after {MAX_REDIRECTS} redirects")
}

/// Another address, or another path of the same. What was encrypted stays so.
fn next(at: &Uri, location: &str) -> anyhow::Result<Uri> {
    let to: Uri = match location.starts_with('/') {
        true => {
            let host = at.authority().map_or("", |host| host.as_str());
            format!("{}://{host}{location}", at.scheme_str().unwrap_or("https")).parse()?
        }
        false => location.parse()?,
    };
    if at.scheme_str() == Some("https") && to.scheme_str() != Some("https") {
        bail!("it redirects to {to}, which does not use HTTPS");
    }
    Ok(to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_lead_on_and_stay_encrypted() {
        let at: Uri = "https://a.test/x".parse().expect("a URL");
        let to = |location| next(&at, location).map(|to| to.to_string());
        assert_eq!(to("/y?z").expect("leads on"), "https://a.test/y?z");
        assert_eq!(to("https://b.test/c").expect("leads on"), "https://b.test/c");
        assert!(to("http://b.test/c").is_err());
    }
}
