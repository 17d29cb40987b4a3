//! Logs: one line for each event, on stderr.
//!
//! `SKIFF_LOG` sets the level, also for modules and for spans, as in `info,skiff_kubelet=debug` or
//! `info,[{object=shop/web}]=debug`. Work on one object runs in a span with the field `object`, so
//! that each of its lines names the object.

use std::fmt::Write;
use std::io::{IsTerminal, stderr};

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{LevelFilter, Targets, filter_fn};
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt};

/// Starts logging for the process. `default` is the filter when no variable has a valid one.
pub fn init(default: &str) {
    let variable = |name: &str| std::env::var(name).ok();
    let texts = candidates(variable("SKIFF_LOG"), variable("RUST_LOG"), default);
    let filter = texts.iter().find_map(|text| parse_filter(text));
    let filter = filter.unwrap_or_else(|| Targets::new().with_default(LevelFilter::INFO).boxed());
    let lines = fmt::layer()
        .fmt_fields(EscapedFields)
        .with_writer(stderr)
        .with_ansi(stderr().is_terminal());
    // A second call, as tests make it, changes nothing.
    let _ = tracing_subscriber::registry().with(filter).with(lines).try_init();
    let is_invalid =
        |text: &String| !text.is_empty() && (!has_level(text) || parse_filter(text).is_none());
    if let Some(value) = variable("SKIFF_LOG").filter(is_invalid) {
        tracing::warn!(
            value,
            "SKIFF_LOG should be a filter such as debug or info,skiff_kubelet=debug"
        );
    }
}

/// The filters to try, in order.
fn candidates(skiff_log: Option<String>, rust_log: Option<String>, default: &str) -> Vec<String> {
    // A misspelled level is the name of a module, and would hide all lines.
    let skiff_log = skiff_log
        .map(|text| if has_level(&text) { text } else { with_more_detail(default, &text) });
    let rust_log = rust_log.map(|text| with_more_detail(default, &text));
    [skiff_log, rust_log, Some(default.to_owned())].into_iter().flatten().collect()
}

fn has_level(filter: &str) -> bool {
    filter
        .split([',', '='])
        .map(str::trim)
        .any(|word| !word.is_empty() && word.parse::<LevelFilter>().is_ok())
}

/// `default` and the directives of `rust_log` that select more lines. That variable is often set
/// for another program, and must not hide skiff's warnings.
fn with_more_detail(default: &str, rust_log: &str) -> String {
    let default_level = default.parse::<Targets>().ok().and_then(|filter| filter.default_level());
    let adds_lines = |directive: &&str| {
        let level = directive.rsplit('=').next().and_then(|level| level.parse().ok());
        !directive.is_empty() && Some(level.unwrap_or(LevelFilter::TRACE)) > default_level
    };
    let added = rust_log.split(',').map(str::trim).filter(adds_lines);
    Vec::from_iter([default].into_iter().chain(added)).join(",")
}

/// A filter for spans has to look at every event of its level, so it is used only if `text` needs it.
fn parse_filter(text: &str) -> Option<Box<dyn Layer<Registry> + Send + Sync>> {
    if !text.contains('[') {
        return Some(text.parse::<Targets>().ok()?.boxed());
    }
    let directives = Vec::from_iter(text.split(',').map(with_exact_value));
    let spans = EnvFilter::builder().parse(directives.join(",")).ok()?;

    // A directive for a span also selects the lines of every library that is called in it.
    let mut modules = Targets::new();
    for directive in text.split(',').filter(|part| !part.is_empty() && !part.contains('[')) {
        let parsed: Targets = directive.parse().ok()?;
        if let Some(level) = parsed.default_level() {
            modules = modules.with_default(level);
        }
        modules = modules.with_targets(parsed);
    }
    let without_libraries = filter_fn(move |line| {
        line.target().starts_with("skiff") || modules.would_enable(line.target(), line.level())
    });
    Some(spans.and_then(without_libraries).boxed())
}

/// Makes the value in `[span{field=value}]=level` match only itself.
///
/// `EnvFilter` reads it as a number, or as a regular expression that may match the end of a name.
/// Its mode without regular expressions is no help, because there `shop/web-2` selects `shop/web`.
fn with_exact_value(directive: &str) -> String {
    let Some((span, rest)) = directive.split_once('{') else { return directive.to_owned() };
    let Some((field, level)) = rest.split_once('}') else { return directive.to_owned() };
    let Some((name, value)) = field.split_once('=') else { return directive.to_owned() };
    let mut pattern = String::from("^");
    for character in value.chars() {
        if r"\.+*?()|[]{^$".contains(character) {
            pattern.push('\\');
        }
        pattern.push(character);
    }
    format!("{span}{{{name}={pattern}}}{level}")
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

#[cfg(test)]
mod tests {
    use std::io::{Read, Seek};
    use std::sync::Arc;

    use super::*;

    fn log_with(filter: &str) -> String {
        log_of(&["shop/web", "shop/web.2"], filter)
    }

    fn log_of(objects: &[&str], filter: &str) -> String {
        let file = Arc::new(tempfile::tempfile().expect("a file"));
        let lines =
            fmt::layer().fmt_fields(EscapedFields).with_writer(file.clone()).with_ansi(false);
        let subscriber = tracing_subscriber::registry()
            .with(parse_filter(filter).expect("a filter"))
            .with(lines);
        tracing::subscriber::with_default(subscriber, || {
            for name in objects {
                let _span = tracing::info_span!("pod", object = %name).entered();
                tracing::debug!("detail");
                tracing::info!("started");
                tracing::debug!(target: "tower::buffer", "polled");
                tracing::info!(target: "tower::buffer", "connected");
            }
        });
        let mut text = String::new();
        (&*file).rewind().and_then(|()| (&*file).read_to_string(&mut text)).expect("reads");
        text
    }

    #[test]
    fn rust_log_adds_to_the_default() {
        let with = |rust_log: &str| log_with(&candidates(None, Some(rust_log.into()), "info")[0]);
        assert_eq!(with("other_program=trace").matches("started").count(), 2);
        assert_eq!(with("[{object=shop/web}]=debug").matches("detail").count(), 1);
        assert_eq!(with("debug").matches("detail").count(), 2);
        for quieter in ["", "off", "error", "skiff_kit=warn", "[pod]=error"] {
            assert_eq!(with(quieter).matches("started").count(), 2, "{quieter}");
        }
    }

    #[test]
    fn a_filter_without_a_level_hides_nothing() {
        for filter in ["", "warning", "inof,other"] {
            let log = log_with(&candidates(Some(filter.into()), None, "info")[0]);
            assert_eq!(log.matches("started").count(), 2, "{filter}");
        }
        assert_eq!(log_with(&candidates(Some("warn".into()), None, "info")[0]), "");
    }

    #[test]
    fn a_filter_matches_whole_names() {
        let details =
            |name: &str| log_with(&format!("[{{object={name}}}]=debug")).matches("detail").count();
        assert_eq!(["shop/web.2", "shop/web.20", "shop/w.b", "shop"].map(details), [1, 0, 0, 0]);
    }

    #[test]
    fn a_filter_selects_one_of_several_similar_names() {
        let names = [
            "shop/web",
            "shop/web-2",
            "workshop/web",
            "pods/shop/web",
            "claim shop/web",
            "web",
            "1",
            "1e3",
            "true",
            "clusterroles/a+b(c",
        ];
        for name in names {
            let log = log_of(&names, &format!("info,[{{object={name}}}]=debug"));
            let details = Vec::from_iter(log.lines().filter(|line| line.contains("detail")));
            let span = format!("{{object={name}}}");
            assert!(matches!(details[..], [only] if only.contains(&span)), "{name}: {details:#?}");
        }
    }

    #[test]
    fn a_filter_for_an_object_leaves_the_levels_of_libraries_alone() {
        let counts = |modules: &str| {
            let log = log_of(&["shop/web"], &format!("{modules}[{{object=shop/web}}]=debug"));
            ["detail", "polled", "connected"].map(|line| log.matches(line).count())
        };
        assert_eq!(counts("info,"), [1, 0, 1]);
        assert_eq!(counts("info,tower=debug,"), [1, 1, 1]);
        assert_eq!(counts("info,tower=error,skiff_kit=warn,"), [1, 0, 0]);
        assert_eq!(counts(""), [1, 0, 0]);
    }

    #[test]
    fn a_filter_selects_the_lines_of_one_object() {
        let all = log_with("info");
        assert!(all.contains("pod{object=shop/web}") && !all.contains("detail"), "{all}");
        let selected = log_with("info,[{object=shop/web}]=debug");
        let details: Vec<_> = selected.lines().filter(|line| line.contains("detail")).collect();
        assert!(matches!(details[..], [only] if only.contains("{object=shop/web}")), "{selected}");
        assert_eq!(selected.matches("started").count(), 2);
    }
}
