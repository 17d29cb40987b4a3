//! Manifests from the web: `apply -f https://...`.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use http::{StatusCode, Uri};
use skiff_kit::http::{
    ClientOptions, MAX_REDIRECTS, client, host_tls, read_body, redirect_location, resolve_redirect,
};

use super::files::{MAX_TEXT_BYTES, Text, text};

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
    let tls = Some(host_tls().context("read this machine's CA certificates")?);
    let mut at: Uri = url.parse()?;
    let client =
        client(ClientOptions { tls, use_proxy: may_use_proxy(&at), connect_timeout: None });
    for _ in 0..=MAX_REDIRECTS {
        let answer = client.get(at.clone()).await?;
        match (answer.status(), redirect_location(&answer)) {
            (_, Some(location)) => at = resolve_redirect(&at, location)?,
            (StatusCode::OK, None) => {
                let body = read_body(answer.into_body(), usize::try_from(MAX_TEXT_BYTES)?).await;
                return body.map_err(anyhow::Error::from_boxed);
            }
            (status, None) => bail!("server reported {status}"),
        }
    }
    bail!("stopped after {MAX_REDIRECTS} redirects")
}

/// A proxy cannot reach this host's loopback addresses, and most proxies tunnel only HTTPS.
fn may_use_proxy(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host.eq_ignore_ascii_case("localhost")
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    url.scheme_str() == Some("https") && !is_loopback
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_remote_https_urls_use_a_proxy() {
        assert!(may_use_proxy(&Uri::from_static("https://a.test/x")));
        for url in ["http://a.test", "https://localhost", "https://127.0.0.2:1", "https://[::1]"] {
            assert!(!may_use_proxy(&Uri::from_static(url)), "{url}");
        }
    }
}
