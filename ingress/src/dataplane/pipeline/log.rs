//! The last phase: counts a request, and writes its line of the access log to standard output.
//!
//! A thread writes the lines. If their reader is slow, lines are dropped and clients do not wait.

use std::cell::RefCell;
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use http::header::{HeaderValue, REFERER, USER_AGENT};
use http::{Method, StatusCode, Uri, Version};
use parking_lot::Mutex;
use skiff_proto::Timestamp;

use crate::dataplane::transport::message::{Request, Response};
use crate::model::header_names::REQUEST_ID;
use crate::model::limits::Slot;
use crate::model::metrics::Counts;
use crate::model::route::{Route, RouteTable};
use crate::model::settings::Form;

const MAX_WAITING_BYTES: usize = 1 << 20;
/// Of what a client has sent, in one field.
const MAX_FIELD_BYTES: usize = 4096;
/// The pause after a write, so that a busy ingress does not wake the thread for every line.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// nginx's status for a client that left before the response.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// A request, which is counted and logged when this is dropped.
pub struct Record<'l> {
    pub sent_bytes: u64,
    /// Counts the request for `limit-connections`.
    pub slot: Option<Arc<Slot>>,
    start: Instant,
    status: StatusCode,
    counts: Arc<Counts>,
    line: Option<Box<Line>>,
    log: &'l AccessLog,
}

struct Line {
    form: Form,
    client: IpAddr,
    time: SystemTime,
    /// `None` for a request that could not be parsed.
    request: Option<(Method, Uri, Version)>,
    /// The host, the referer, the user agent and the request ID.
    headers: [Option<HeaderValue>; 4],
    endpoint: Option<SocketAddr>,
}

impl<'l> Record<'l> {
    pub fn new(table: &RouteTable, log: &'l AccessLog, client: IpAddr) -> Self {
        let line = table.settings.access_log.map(|form| {
            Box::new(Line {
                form,
                client,
                time: SystemTime::now(),
                request: None,
                headers: Default::default(),
                endpoint: None,
            })
        });
        let status = StatusCode::from_u16(CLIENT_CLOSED_REQUEST).unwrap_or_default();
        Self {
            sent_bytes: 0,
            slot: None,
            start: Instant::now(),
            status,
            counts: table.others.clone(),
            line,
            log,
        }
    }

    pub fn set_request(&mut self, client: IpAddr, host: Option<&HeaderValue>, request: &Request) {
        let Some(line) = &mut self.line else { return };
        let header = |name| request.headers.get(name).cloned();
        line.client = client;
        line.request = Some((request.method.clone(), request.uri.clone(), request.version));
        line.headers = [host.cloned(), header(REFERER), header(USER_AGENT), header(REQUEST_ID)];
    }

    pub fn set_route(&mut self, route: &Route) {
        self.counts = route.counts.clone();
        self.line.take_if(|_| route.policy.unlogged);
    }

    pub fn set_response(&mut self, response: &Response) {
        self.status = response.status;
        if let Some(line) = &mut self.line {
            line.endpoint = response.endpoint.as_ref().map(|endpoint| endpoint.addr());
        }
    }
}

impl Drop for Record<'_> {
    fn drop(&mut self) {
        let duration = self.start.elapsed();
        self.counts.answered(self.status, duration, self.sent_bytes);
        let line =
            self.line.as_ref().map(|line| line.render(self.status, self.sent_bytes, duration));
        if let Some(Ok(text)) = line {
            self.log.write(&text);
        }
    }
}

impl Line {
    fn render(
        &self,
        status: StatusCode,
        sent_bytes: u64,
        duration: Duration,
    ) -> io::Result<Vec<u8>> {
        let (mut text, client, status) = (Vec::with_capacity(512), self.client, status.as_str());
        let [host, referer, agent, id] = self
            .headers
            .each_ref()
            .map(|value| value.as_ref().map_or(&b"-"[..], HeaderValue::as_bytes));
        let (method, target, version) = match &self.request {
            Some((method, uri, version)) => (
                method.as_str(),
                uri.path_and_query().map_or("/", |target| target.as_str()),
                *version,
            ),
            None => ("", "", Version::HTTP_11),
        };
        if self.form == Form::Json {
            let (time, seconds) = (Timestamp::micros(self.time), duration.as_secs_f64());
            write!(
                text,
                r#"{{"time":"{time}","remote_addr":"{client}","protocol":"{version:?}","#
            )?;
            write!(
                text,
                r#""status":{status},"bytes_sent":{sent_bytes},"request_time":{seconds},"upstream_addr":"#
            )?;
            serde_json::to_writer(&mut text, &self.endpoint)?;
            let names = ["method", "host", "uri", "referer", "user_agent", "request_id"];
            for (name, value) in names.into_iter().zip([
                method.as_bytes(),
                host,
                target.as_bytes(),
                referer,
                agent,
                id,
            ]) {
                write!(text, r#","{name}":"#)?;
                serde_json::to_writer(
                    &mut text,
                    &String::from_utf8_lossy(&value[..value.len().min(MAX_FIELD_BYTES)]),
                )?;
            }
            text.extend(b"}\n");
            return Ok(text);
        }
        write!(text, "{client} - - [")?;
        write_common_time(self.time, &mut text);
        if self.request.is_some() {
            write!(text, "] \"{method} ")?;
            write_escaped(target.as_bytes(), &mut text)?;
            write!(text, " {version:?}")?;
        } else {
            text.extend(b"] \"-");
        }
        write!(text, "\" {status} {sent_bytes} \"")?;
        write_escaped(referer, &mut text)?;
        text.extend(b"\" \"");
        write_escaped(agent, &mut text)?;
        text.extend(b"\"\n");
        Ok(text)
    }
}

/// Nothing that a client sends may end its field or its line.
fn write_escaped(field: &[u8], text: &mut Vec<u8>) -> io::Result<()> {
    for &byte in field.iter().take(MAX_FIELD_BYTES) {
        match byte {
            b' '..=b'~' if byte != b'"' && byte != b'\\' => text.push(byte),
            _ => write!(text, "\\x{byte:02X}")?,
        }
    }
    Ok(())
}

/// Writes a time as `18/Dec/2026:09:05:01 +0000`.
fn write_common_time(time: SystemTime, text: &mut Vec<u8>) {
    thread_local! {
        static CACHED: RefCell<(u64, String)> = const { RefCell::new((u64::MAX, String::new())) };
    }
    let time = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    CACHED.with_borrow_mut(|cached| {
        if cached.0 != time.as_secs() {
            // "Fri, 18 Dec 2026 09:05:01 GMT"
            let date = httpdate::fmt_http_date(SystemTime::UNIX_EPOCH + time);
            *cached = (
                time.as_secs(),
                format!("{}:{} +0000", date[5..16].replace(' ', "/"), &date[17..25]),
            );
        }
        text.extend(cached.1.as_bytes());
    });
}

#[derive(Default)]
struct Waiting {
    text: Vec<u8>,
    dropped_lines: u64,
}

#[derive(Default)]
pub struct AccessLog {
    waiting: Arc<Mutex<Waiting>>,
    /// Wakes the thread, which the first line starts.
    wake: OnceLock<SyncSender<()>>,
}

impl AccessLog {
    fn write(&self, line: &[u8]) {
        let mut waiting = self.waiting.lock();
        if waiting.text.len() >= MAX_WAITING_BYTES {
            waiting.dropped_lines += 1;
            let lost = waiting.dropped_lines;
            drop(waiting);
            if lost.is_power_of_two() {
                tracing::warn!(lost, "dropping access log lines: the log's reader is too slow");
            }
            return;
        }
        let was_empty = waiting.text.is_empty();
        waiting.text.extend_from_slice(line);
        drop(waiting);
        if was_empty {
            let _ = self.wake.get_or_init(|| self.start()).try_send(());
        }
    }

    fn start(&self) -> SyncSender<()> {
        let ((wake, woken), waiting) = (sync_channel(1), self.waiting.clone());
        let warn = |error: io::Error| tracing::warn!(%error, "cannot write the access log");
        let thread = std::thread::Builder::new().name("ingress-log".into());
        let _ = thread
            .spawn(move || copy(&woken, &waiting, &mut io::stdout()).map_err(warn))
            .map_err(warn);
        wake
    }
}

fn copy(woken: &Receiver<()>, waiting: &Mutex<Waiting>, output: &mut impl Write) -> io::Result<()> {
    while woken.recv().is_ok() {
        let text = std::mem::take(&mut waiting.lock().text);
        output.write_all(&text)?;
        output.flush()?;
        std::thread::sleep(BATCH_INTERVAL);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn line(form: Form) -> String {
        let value = |text| Some(HeaderValue::from_static(text));
        let line = Line {
            form,
            client: [192, 0, 2, 1].into(),
            time: SystemTime::UNIX_EPOCH + Duration::from_secs(1_798_000_000),
            request: Some((
                Method::GET,
                Uri::from_static("https://a.example/x?y=%22z%22"),
                Version::HTTP_11,
            )),
            headers: [value("a.example"), None, value("curl \"8\"\t!"), value("7")],
            endpoint: Some(([10, 42, 0, 7], 8080).into()),
        };
        String::from_utf8(
            line.render(StatusCode::OK, 5, Duration::from_millis(12)).expect("renders"),
        )
        .expect("text")
    }

    #[test]
    fn lines_have_the_documented_formats() {
        assert_eq!(
            line(Form::Combined),
            "192.0.2.1 - - [23/Dec/2026:04:26:40 +0000] \"GET /x?y=%22z%22 HTTP/1.1\" 200 5 \"-\" \
             \"curl \\x228\\x22\\x09!\"\n"
        );
        let expected = json!({
            "time": "2026-12-23T04:26:40Z", "remote_addr": "192.0.2.1", "method": "GET",
            "host": "a.example", "uri": "/x?y=%22z%22", "protocol": "HTTP/1.1", "status": 200,
            "bytes_sent": 5, "request_time": 0.012, "upstream_addr": "10.42.0.7:8080",
            "referer": "-", "user_agent": "curl \"8\"\t!", "request_id": "7",
        });
        assert_eq!(line(Form::Json).parse::<serde_json::Value>().expect("JSON"), expected);
    }

    #[test]
    fn a_slow_reader_loses_only_the_lines_over_the_limit() {
        let (wake, woken) = sync_channel(1);
        let log = AccessLog { wake: wake.into(), ..AccessLog::default() };
        (0..1030).for_each(|_| log.write(&[b'x'; 1024]));
        let (waiting, mut output) = (log.waiting.clone(), Vec::new());
        drop(log);
        copy(&woken, &waiting, &mut output).expect("writes");
        assert_eq!((output.len(), waiting.lock().dropped_lines), (MAX_WAITING_BYTES, 6));
    }
}
