//! Parses and validates requests. Its types are safe as file names. No I/O.

use std::fmt;
use std::net::IpAddr;
use std::ops::Range;

use http::uri::Authority;
use http::{HeaderMap, Uri, header};
use percent_encoding::percent_decode_str;
use skiff_registry::reference::Reference;

use super::error::Error;

const TAG_MAX_BYTES: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Digest(String);

impl Digest {
    pub fn parse(text: &str) -> Result<Self, Error> {
        skiff_layer::blob::hex(text).map(|_| Self(text.into())).map_err(|_| Error::InvalidDigest)
    }

    pub fn hex(&self) -> &str {
        &self.0["sha256:".len()..]
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repository(String);

impl Repository {
    pub fn parse(text: &str) -> Result<Self, Error> {
        let parsed = Reference::parse(&format!("localhost/{text}"));
        let is_valid = parsed.is_ok_and(|reference| reference.path == text);
        is_valid.then(|| Self(text.into())).ok_or(Error::InvalidName)
    }

    pub fn file_name(&self) -> String {
        self.0.replace('/', "+")
    }

    pub fn from_file_name(name: &str) -> Option<Self> {
        Self::parse(&name.replace('+', "/")).ok()
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Names a manifest in a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Version {
    Tag(String),
    Digest(Digest),
}

impl Version {
    pub fn parse(text: &str) -> Result<Self, Error> {
        if text.contains(':') {
            return Digest::parse(text).map(Self::Digest);
        }
        let is_valid = (1..=TAG_MAX_BYTES).contains(&text.len())
            && !text.starts_with(['.', '-'])
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
        is_valid.then(|| Self::Tag(text.into())).ok_or(Error::UnknownManifest)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Route {
    Base,
    Catalog,
    Tags(Repository),
    Manifest(Repository, Version),
    Blob(Digest),
    NewUpload(Repository),
    Upload(Repository, String),
}

impl Route {
    pub fn parse(path: &str) -> Result<Self, Error> {
        let path = percent_decode_str(path).decode_utf8_lossy();
        let parts: Vec<_> = path.split('/').collect();
        let repository = |parts: &[&str]| Repository::parse(&parts.join("/"));
        Ok(match parts.strip_prefix(&["", "v2"]).ok_or(Error::NoRoute)? {
            [] | [""] => Self::Base,
            ["_catalog"] => Self::Catalog,
            [name @ .., "tags", "list"] => Self::Tags(repository(name)?),
            [name @ .., "manifests", last] => {
                Self::Manifest(repository(name)?, Version::parse(last)?)
            }
            [name @ .., "blobs", "uploads", ""] | [name @ .., "blobs", "uploads"] => {
                Self::NewUpload(repository(name)?)
            }
            [name @ .., "blobs", "uploads", id] => Self::Upload(repository(name)?, (*id).into()),
            [name @ .., "blobs", digest] => {
                Self::Blob(repository(name).and(Digest::parse(digest))?)
            }
            _ => return Err(Error::NoRoute),
        })
    }
}

pub fn parameter(uri: &Uri, name: &str) -> Option<String> {
    let mut pairs = uri.query()?.split('&').filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(key, _)| *key == name)?;
    Some(percent_decode_str(value).decode_utf8_lossy().into())
}

pub fn text(headers: &HeaderMap, name: header::HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Rejects what a web page sends, also through a DNS name that it has pointed at this machine.
pub fn check_sender(headers: &HeaderMap) -> Result<(), Error> {
    let authority = text(headers, header::HOST).and_then(|host| host.parse::<Authority>().ok());
    let host = authority.map(|authority| authority.host().to_ascii_lowercase()).unwrap_or_default();
    // Nobody can register a name below these.
    let is_local = matches!(host.rsplit('.').next(), Some("localhost" | "internal"))
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let is_page = headers.contains_key(header::ORIGIN)
        || headers.get("sec-fetch-site").is_some_and(|site| site != "none");
    if is_local && !is_page { Ok(()) } else { Err(Error::Forbidden) }
}

/// The bytes that a `Range` header selects. `None` means that the header is ignored.
pub fn byte_range(header: &str, size: u64) -> Option<Result<Range<u64>, Error>> {
    let range = match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", last) => size.saturating_sub(last.parse().ok()?)..size,
        (start, "") => start.parse().ok()?..size,
        (start, end) => start.parse().ok()?..size.min(end.parse::<u64>().ok()?.saturating_add(1)),
    };
    Some(if range.is_empty() { Err(Error::Range) } else { Ok(range) })
}
