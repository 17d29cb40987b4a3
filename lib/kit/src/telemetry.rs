//! Logs: one line an event to stderr, filtered by `SKIFF_LOG`: a level, and others for parts, as
//! in `info,skiff_kubelet=debug`.

use std::fmt::Write;
use std::io::{IsTerminal, stderr};

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// Starts logging for the process. `default` is the filter when `SKIFF_LOG` is not set.
pub fn init(default: &str) {
    let wanted = std::env::var("SKIFF_LOG").ok().and_then(|text| text.parse().ok());
    let filter: Targets = wanted
        .or_else(|| default.parse().ok())
        .unwrap_or_else(|| Targets::new().with_default(LevelFilter::INFO));
    let lines = fmt::layer()
        .fmt_fields(EscapedFields)
        .with_writer(stderr)
        .with_ansi(stderr().is_terminal());
    // A second call, as tests make it, changes nothing.
    let _ = tracing_subscriber::registry().with(lines).with(filter).try_init();
}

/// Formats the message and the fields of events and spans so that user text in them cannot start
/// a new log line or control the terminal, and so that URLs show no password.
struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'w>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        Escaping(writer).write_str(&crate::redact::urls(&text))
    }
}

struct Escaping<'w>(Writer<'w>);

impl Write for Escaping<'_> {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        text.chars().try_for_each(|c| {
            // Unicode's line separators, and the characters that reorder text on the screen.
            let affects_layout = matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            if c.is_control() || affects_layout {
                write!(self.0, "{}", c.escape_default())
            } else {
                self.0.write_char(c)
            }
        })
    }
}
