//! Compresses response bodies with gzip or zstd.

use std::io::{self, Write};
use std::task::Poll;

use bytes::Bytes;
use flate2::write::GzEncoder;
use http::Version;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE,
    ETAG, HeaderValue, VARY,
};
use skiff_kit::fair::{Slot, Slots};

use crate::dataplane::transport::body::{Body, Frame};
use crate::dataplane::transport::message::{Response, decimal, elements};
use crate::model::route::conditions::RequestHead;
use crate::model::settings::Compression;

/// Per worker, and one namespace gets half. Each needs up to 1 MiB, so further responses are sent
/// uncompressed.
pub const MAX_COMPRESSORS: usize = 128;
const ZSTD_LEVEL: i32 = 1;
/// 128 KiB.
const ZSTD_WINDOW_LOG: u32 = 17;
/// After this much input, the worker's other requests get a turn.
const TURN_BYTES: usize = 64 << 10;
/// Starts of media types that are streams or are compressed already, whatever `gzip-types` says.
const EXCLUDED_TYPES: [&str; 13] = [
    "text/event-stream",
    "application/grpc",
    "application/gzip",
    "application/zip",
    "application/zstd",
    "audio/",
    "video/",
    "font/woff",
    "image/avif",
    "image/gif",
    "image/jpeg",
    "image/png",
    "image/webp",
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coding {
    Gzip,
    Zstd,
}

/// The enabled coding that the client prefers. zstd wins a tie.
pub fn negotiate(
    request: &RequestHead<'_>,
    version: Version,
    settings: &Compression,
) -> Option<Coding> {
    // An HTTP/1.0 client could not tell a complete response from a broken one, and its proxies may ignore `Vary`.
    if !(settings.gzip || settings.zstd) || version == Version::HTTP_10 {
        return None;
    }
    let offers = elements(request.headers, &ACCEPT_ENCODING).filter_map(|element| {
        let element = std::str::from_utf8(element).ok()?.to_ascii_lowercase();
        let (name, weight) = element.split_once(';').unwrap_or((&element, "q=1"));
        let weight = (weight.trim().strip_prefix("q=")?.parse::<f32>().ok()? * 1000.0) as u16;
        match name.trim() {
            "gzip" if settings.gzip && weight > 0 => Some((weight, Coding::Gzip)),
            "zstd" if settings.zstd && weight > 0 => Some((weight, Coding::Zstd)),
            _ => None,
        }
    });
    offers.max().map(|(_, coding)| coding)
}

fn is_compressible(response: &Response, is_head: bool, settings: &Compression) -> bool {
    let headers = &response.headers;
    let length = match is_head {
        true => headers.get(CONTENT_LENGTH).and_then(|length| decimal(length.as_bytes())),
        false => response.body.length(),
    };
    let media_type =
        headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    let media_type = media_type.unwrap_or_default().trim().to_ascii_lowercase();
    matches!(response.status.as_u16(), 200 | 403 | 404)
        && length.is_none_or(|length| length >= settings.min_bytes.max(1))
        && !headers.contains_key(CONTENT_ENCODING)
        && !elements(headers, &CACHE_CONTROL)
            .any(|element| element.eq_ignore_ascii_case(b"no-transform"))
        && !EXCLUDED_TYPES.iter().any(|excluded| media_type.starts_with(excluded))
        && settings.covers(&media_type)
}

/// A response to HEAD gets the headers that the response to GET would have.
pub fn compress(
    response: &mut Response,
    coding: Option<Coding>,
    is_head: bool,
    settings: &Compression,
    compressors: &Slots,
    namespace: &str,
) {
    if !(settings.gzip || settings.zstd) || !is_compressible(response, is_head, settings) {
        return;
    }
    let headers = &mut response.headers;
    if !elements(headers, &VARY).any(|name| name.eq_ignore_ascii_case(b"accept-encoding")) {
        headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    }
    let Some(coding) = coding else { return };
    if !is_head {
        let Some(permit) = compressors.try_acquire(namespace) else { return };
        let Ok(encoder) = Encoder::new(coding, settings.gzip_level) else { return };
        response.body = encoded(std::mem::take(&mut response.body), encoder, permit);
    }
    let headers = &mut response.headers;
    let name = if coding == Coding::Gzip { "gzip" } else { "zstd" };
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static(name));
    headers.remove(CONTENT_LENGTH);
    headers.remove(ACCEPT_RANGES);
    // A strong validator stands for the exact bytes.
    if let Some(tag) = headers.get_mut(ETAG).filter(|tag| !tag.as_bytes().starts_with(b"W/"))
        && let Ok(weak) = [b"W/", tag.as_bytes()].concat().try_into()
    {
        *tag = weak;
    }
}

/// Flushes whenever the backend pauses, so that a streamed response is not held back.
fn encoded(mut body: Body, mut encoder: Encoder, permit: Slot) -> Body {
    let (mut trailers, mut is_flushed, mut turn_bytes) = (None, true, 0);
    Body::stream(None, move |cx| {
        let _permit = &permit;
        if let Some(trailers) = trailers.take() {
            return Poll::Ready(Ok(trailers));
        }
        if turn_bytes >= TURN_BYTES {
            turn_bytes = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let Poll::Ready(frame) = body.poll_frame(cx)? else {
            if std::mem::replace(&mut is_flushed, true) {
                return Poll::Pending;
            }
            encoder.writer().flush()?;
            return Poll::Ready(Ok(Frame::Data(encoder.output(false)?)));
        };
        encoder.writer().write_all(frame.data())?;
        (is_flushed, turn_bytes) = (false, turn_bytes + frame.data().len());
        let output = encoder.output(frame.is_end())?;
        if let Frame::Last(_) = frame {
            return Poll::Ready(Ok(Frame::Last(output)));
        }
        trailers = Some(frame).filter(Frame::is_end);
        Poll::Ready(Ok(Frame::Data(output)))
    })
}

enum Encoder {
    Gzip(GzEncoder<Vec<u8>>),
    Zstd(zstd::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    fn new(coding: Coding, gzip_level: u32) -> io::Result<Self> {
        if coding == Coding::Gzip {
            return Ok(Self::Gzip(GzEncoder::new(
                Vec::new(),
                flate2::Compression::new(gzip_level),
            )));
        }
        let mut encoder = zstd::Encoder::new(Vec::new(), ZSTD_LEVEL)?;
        encoder.window_log(ZSTD_WINDOW_LOG)?;
        Ok(Self::Zstd(encoder))
    }

    fn writer(&mut self) -> &mut dyn Write {
        match self {
            Self::Gzip(encoder) => encoder,
            Self::Zstd(encoder) => encoder,
        }
    }

    /// Takes what has been compressed so far.
    fn output(&mut self, is_end: bool) -> io::Result<Bytes> {
        let (finished, output) = match self {
            Self::Gzip(encoder) => (is_end.then(|| encoder.try_finish()), encoder.get_mut()),
            Self::Zstd(encoder) => (is_end.then(|| encoder.do_finish()), encoder.get_mut()),
        };
        finished.transpose().map(|_| std::mem::take(output).into())
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::super::answer;
    use super::*;

    #[test]
    fn unfinished_responses_of_one_namespace_leave_compressors_for_another() {
        let compressors = Slots::new(4);
        let settings = Compression { gzip: true, ..Compression::default() };
        let responses = ["shop", "shop", "shop", "bank"].map(|namespace| {
            let mut response = answer::text(StatusCode::OK, "x".repeat(1000));
            compress(&mut response, Some(Coding::Gzip), false, &settings, &compressors, namespace);
            response
        });
        let is_compressed = |response: &Response| response.headers.contains_key(CONTENT_ENCODING);
        assert_eq!(responses.each_ref().map(is_compressed), [true, true, false, true]);
    }
}
