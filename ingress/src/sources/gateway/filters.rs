//! Reads the filters, timeouts and retries of a rule, except those that refer to objects. Pure.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use http::header::{HOST, HeaderName, HeaderValue};
use skiff_proto::go_duration;
use skiff_proto::model::gateway::{Header, HeaderModifier, PathModifier, RouteFilter, RouteRule};

use crate::model::cors::rules::CorsRules;
use crate::model::header_names::is_framing;
use crate::model::path::{PATH_CHARACTERS, encode};
use crate::model::route::filters::{
    Filters, HeaderEdit, HeaderEdits, PathChange, Retry, UrlRedirect,
};
use crate::model::route::policy::Policy;

const DEFAULT_RETRIES: u32 = 2;
const MAX_RETRIES: u32 = 100;
const DEFAULT_BACKOFF: Duration = Duration::from_millis(25);
/// What a timeout of zero stands for. A larger value would overflow when it is added to the time.
const NEVER: Duration = Duration::from_secs(u32::MAX as u64);

#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a supported {1}")]
pub struct Unsupported(pub String, pub &'static str);

/// Adds a filter. Returns false if its type is not one of those that are read here.
pub fn add(filters: &mut Filters, spec: &RouteFilter) -> Result<bool, Unsupported> {
    match &*spec.type_ {
        "RequestHeaderModifier" => {
            edit(&mut filters.request_headers, &spec.request_header_modifier)?
        }
        "ResponseHeaderModifier" => {
            edit(&mut filters.response_headers, &spec.response_header_modifier)?
        }
        "CORS" => filters.cors = Some(Arc::new(CorsRules(spec.cors.clone()))),
        "URLRewrite" => {
            let rewrite = &spec.url_rewrite;
            if !rewrite.hostname.is_empty() {
                filters.request_headers.0.push(HeaderEdit::Set(HOST, value(&rewrite.hostname)?));
            }
            let path = rewrite.path.as_ref().map(path_change).transpose()?;
            filters.rewrite_path = path.or(filters.rewrite_path.take());
        }
        "RequestRedirect" => {
            let redirect = &spec.request_redirect;
            let code = redirect.status_code.unwrap_or(302);
            let status = StatusCode::from_u16(code).ok();
            let status = status.filter(|_| [301, 302, 303, 307, 308].contains(&code));
            filters.redirect = Some(UrlRedirect {
                status: status.ok_or_else(|| Unsupported(code.to_string(), "redirect status"))?,
                https: match &*redirect.scheme {
                    "" => None,
                    scheme @ ("http" | "https") => Some(scheme == "https"),
                    other => return Err(Unsupported(other.into(), "scheme")),
                },
                host: Some(redirect.hostname.clone()).filter(|host| !host.is_empty()),
                port: redirect.port,
                path: redirect.path.as_ref().map(path_change).transpose()?,
            });
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Reads `timeouts` and `retry`. A rule's timeouts replace the ingress's default one.
pub fn add_timing(
    filters: &mut Filters,
    policy: &mut Policy,
    rule: &RouteRule,
) -> Result<(), Unsupported> {
    let timeout = |text: &Option<String>| {
        let timeout = text.as_deref().map(duration).transpose()?;
        Ok(timeout.map(|timeout| if timeout.is_zero() { NEVER } else { timeout }))
    };
    let (request, backend) =
        (timeout(&rule.timeouts.request)?, timeout(&rule.timeouts.backend_request)?);
    if request.or(backend).is_some() {
        // A WebSocket may be idle for an hour, however short the timeouts are.
        policy.read_timeout = request.max(backend).max(Some(Duration::from_secs(3600)));
    }
    (filters.request_timeout, filters.backend_timeout) = (request, backend);
    let Some(retry) = &rule.retry else { return Ok(()) };
    let attempts = retry.attempts.unwrap_or(DEFAULT_RETRIES.into());
    let supported = u32::try_from(attempts).ok().filter(|attempts| *attempts <= MAX_RETRIES);
    filters.retry = Some(Retry {
        codes: retry.codes.clone(),
        attempts: supported
            .ok_or_else(|| Unsupported(attempts.to_string(), "number of retries"))?,
        backoff: retry.backoff.as_deref().map_or(Ok(DEFAULT_BACKOFF), duration)?,
    });
    Ok(())
}

/// A duration such as `1h30m` or `500ms`: Go's form without signs, fractions and smaller units.
fn duration(text: &str) -> Result<Duration, Unsupported> {
    let is_allowed = text != "0" && text.bytes().all(|b| b.is_ascii_digit() || b"hms".contains(&b));
    let nanos = go_duration::parse_nanos(text).filter(|_| is_allowed);
    let nanos = nanos.ok_or_else(|| Unsupported(text.into(), "duration"))?;
    Ok(NEVER.min(Duration::from_nanos(nanos.unsigned_abs())))
}

fn edit(edits: &mut HeaderEdits, spec: &HeaderModifier) -> Result<(), Unsupported> {
    let name = |text: &str| {
        let name = text.parse::<HeaderName>().ok().filter(|name| !is_framing(name));
        name.ok_or_else(|| Unsupported(text.into(), "header to modify"))
    };
    for text in &spec.remove {
        edits.0.push(HeaderEdit::Remove(name(text)?));
    }
    // Only the first entry with a name counts.
    let distinct = |headers: &[Header]| {
        let mut pairs: Vec<(HeaderName, HeaderValue)> = Vec::new();
        for header in headers {
            let name = name(&header.name)?;
            if pairs.iter().all(|(other, _)| *other != name) {
                pairs.push((name, value(&header.value)?));
            }
        }
        Ok(pairs.into_iter())
    };
    edits.0.extend(distinct(&spec.set)?.map(|(name, value)| HeaderEdit::Set(name, value)));
    edits.0.extend(distinct(&spec.add)?.map(|(name, value)| match name == HOST {
        true => HeaderEdit::Set(name, value),
        false => HeaderEdit::Add(name, value),
    }));
    Ok(())
}

fn value(text: &str) -> Result<HeaderValue, Unsupported> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(|_| Unsupported(text.into(), "header value"))
}

fn path_change(spec: &PathModifier) -> Result<PathChange, Unsupported> {
    let encoded = |path: &str| {
        let mut text = String::new();
        encode(path.as_bytes(), &[PATH_CHARACTERS, b"%"].concat(), &mut text);
        text
    };
    match &*spec.type_ {
        "ReplaceFullPath" => Ok(PathChange::Full(encoded(&spec.replace_full_path))),
        "ReplacePrefixMatch" => Ok(PathChange::Prefix(encoded(&spec.replace_prefix_match))),
        other => Err(Unsupported(other.into(), "path modifier")),
    }
}
