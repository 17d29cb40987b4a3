//! Reads an `auth-snippet` that consists of `proxy_set_header` directives. Pure.

use http::header::{CONTENT_LENGTH, HOST, HeaderName, HeaderValue};

use crate::model::auth::external::HeaderSource;
use crate::model::header_names::is_framing;
use crate::model::template::Template;

#[derive(Debug, thiserror::Error)]
#[error(
    "is not supported at {0:?}: expected `proxy_set_header NAME VALUE;` with a supported header and value"
)]
pub struct Unsupported(String);

pub fn parse(text: &str) -> Result<Vec<(HeaderName, HeaderSource)>, Unsupported> {
    let (mut rest, mut headers) = (text.trim_start(), Vec::new());
    while let Some(line) = rest.lines().next() {
        if line.starts_with('#') {
            rest = &rest[line.len()..];
        } else {
            headers.push(directive(&mut rest).ok_or_else(|| Unsupported(line.to_owned()))?);
        }
        rest = rest.trim_start();
    }
    Ok(headers)
}

fn directive(rest: &mut &str) -> Option<(HeaderName, HeaderSource)> {
    word(rest).filter(|word| *word == "proxy_set_header")?;
    let (name, value) = (word(rest)?.parse::<HeaderName>().ok()?, word(rest)?);
    *rest = rest.trim_start().strip_prefix(';')?;
    // The request has no `Content-Length` anyway.
    let is_allowed =
        name != HOST && !is_framing(&name) || name == CONTENT_LENGTH && value.is_empty();
    is_allowed.then_some((name, source(value)?))
}

/// Takes a word, which may be quoted but has no escapes.
fn word<'t>(rest: &mut &'t str) -> Option<&'t str> {
    let text = rest.trim_start();
    let (word, after) = match text.chars().next()? {
        quote @ ('"' | '\'') => text[1..].split_once(quote)?,
        ';' | '#' | '{' | '}' => return None,
        _ => text.split_at(text.find(|c: char| c.is_whitespace() || c == ';')?),
    };
    *rest = after;
    (!word.contains('\\')).then_some(word)
}

fn source(value: &str) -> Option<HeaderSource> {
    let is_name = |name: &&str| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if let Some(name) = value.strip_prefix("$http_").filter(is_name).filter(|name| *name != "host")
    {
        return name.replace('_', "-").parse().ok().map(HeaderSource::Header);
    }
    if !value.contains('$') {
        return HeaderValue::from_bytes(value.as_bytes()).ok().map(HeaderSource::Fixed);
    }
    // A template would percent-encode these, and nginx does not.
    let others = value.replace("${", "$").replace("$http_host", "");
    let is_exact = value.is_ascii()
        && ![" ", "$http_", "$cookie_", "$arg_"].iter().any(|text| others.contains(text));
    Template::parse(value).ok().filter(|_| is_exact).map(HeaderSource::Template)
}

#[cfg(test)]
mod tests {
    #[test]
    fn anything_but_a_plain_header_is_rejected() {
        for rest in [
            "A b; return 200;",
            "A b; # comment\ndeny all;",
            "A b",
            "A;",
            "A b c;",
            "A 'b;",
            "A \"b\r\nC: d\";",
            "A \"b\\\"; #\";",
            "A $unknown;",
            "A \"Bearer $cookie_token\";",
            "Host b;",
            "Content-Length 5;",
        ] {
            assert!(super::parse(&format!("proxy_set_header {rest}")).is_err(), "{rest}");
        }
    }
}
