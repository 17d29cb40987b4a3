//! Answers that send a client elsewhere, as annotations ask for them. Pure.

use http::header::HeaderValue;
use http::uri::PathAndQuery;
use http::{StatusCode, Uri};

/// What of nginx' variables may stand in a URL.
const VARIABLES: [&str; 3] = ["$request_uri", "$scheme", "$host"];
/// In one URL: each may stand for all that a client has sent.
const MAX_VARIABLES: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Redirect {
    pub status: StatusCode,
    /// With `VARIABLES` in it.
    url: String,
}

impl Redirect {
    pub fn new(status: StatusCode, url: &str) -> Result<Self, &'static str> {
        let rest = VARIABLES.iter().fold(url.to_owned(), |rest, name| rest.replace(name, ""));
        if rest.contains('$') {
            return Err("has a variable other than $scheme, $host and $request_uri");
        }
        if url.matches('$').count() > MAX_VARIABLES {
            return Err("has too many variables");
        }
        let begins = ["http://", "https://", "$scheme://", "/"].iter().any(|b| url.starts_with(b));
        if !begins || HeaderValue::from_str(&rest).is_err() {
            return Err("is no URL");
        }
        Ok(Self { status, url: url.to_owned() })
    }

    /// To the same of another host.
    pub fn to_host(host: &str) -> Self {
        let url = format!("$scheme://{host}$request_uri");
        Self { status: StatusCode::PERMANENT_REDIRECT, url }
    }

    pub fn take_code(&mut self, value: &str) -> Result<(), &'static str> {
        let code = value.parse().ok().and_then(|code| StatusCode::from_u16(code).ok());
        self.status =
            code.filter(StatusCode::is_redirection).ok_or("is no status from 300 to 399")?;
        Ok(())
    }

    /// For a request of this scheme, host and URI.
    pub fn location(&self, scheme: &str, host: &str, uri: &Uri) -> String {
        let asked = uri.path_and_query().map_or("/", PathAndQuery::as_str);
        // What a client sends goes in last: it is not looked at for variables.
        let (mut text, mut rest) =
            (String::with_capacity(self.url.len() + asked.len()), &*self.url);
        while let Some(at) = rest.find('$') {
            text.push_str(&rest[..at]);
            let value = |name: &str| match name {
                "$request_uri" => asked,
                "$scheme" => scheme,
                _ => host,
            };
            let Some(name) = VARIABLES.iter().find(|name| rest[at..].starts_with(**name)) else {
                break;
            };
            text.push_str(value(name));
            rest = &rest[at + name.len()..];
        }
        text.push_str(rest);
        text
    }
}

/// `www.` before a name, or the name without it.
pub fn www(host: &str) -> Option<String> {
    match host.strip_prefix("www.") {
        Some(plain) => plain.contains('.').then(|| plain.to_owned()),
        None => (!host.is_empty() && !host.starts_with('*')).then(|| format!("www.{host}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_become_what_was_asked_for() {
        let uri: Uri = "/a?b=$host".parse().expect("a URI");
        for (url, expected) in [
            ("https://new.example", "https://new.example"),
            ("https://new.example$request_uri", "https://new.example/a?b=$host"),
            ("$scheme://x.$host/y", "http://x.old.example/y"),
            ("/here", "/here"),
        ] {
            let redirect = Redirect::new(StatusCode::FOUND, url).expect("a URL");
            assert_eq!(redirect.location("http", "old.example", &uri), expected);
        }
        let refused = |url| Redirect::new(StatusCode::FOUND, url).expect_err("is refused");
        assert_eq!(
            refused("https://x/$args"),
            "has a variable other than $scheme, $host and $request_uri"
        );
        assert_eq!(refused("new.example"), "is no URL");
        assert_eq!(refused("https://x/\r\nSet-Cookie: a=b"), "is no URL");
        let mut redirect = Redirect::to_host("a.example");
        assert_eq!(redirect.take_code("200"), Err("is no status from 300 to 399"));
        assert_eq!(redirect.take_code("307"), Ok(()));
    }

    #[test]
    fn www_comes_and_goes() {
        assert_eq!(www("a.example").as_deref(), Some("www.a.example"));
        assert_eq!(www("www.a.example").as_deref(), Some("a.example"));
        assert_eq!((www(""), www("*.example"), www("www.example")), (None, None, None));
    }

    #[test]
    fn a_url_does_not_repeat_a_request_without_end() {
        let url = format!("/{}", "$request_uri".repeat(1000));
        assert_eq!(Redirect::new(StatusCode::FOUND, &url), Err("has too many variables"));
    }
}
