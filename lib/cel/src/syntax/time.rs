//! Dates, times and durations.

use skiff_proto::go_duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const SECOND_NANOS: i64 = 1_000_000_000;

/// `2006-01-02`
pub fn is_date(text: &str) -> bool {
    text.len() == 10 && parse_schema_time(text).is_some()
}

/// A date, `T`, and a time with its zone.
pub fn is_date_time(text: &str) -> bool {
    let Some((date, rest)) = text.split_once(['T', 't']) else { return false };
    is_date(date) && is_time(rest).is_some()
}

fn is_time(text: &str) -> Option<()> {
    let (clock, rest) = text.split_at_checked(8)?;
    let pair = |text: &str, max: u32| {
        let digits = text.len() == 2 && text.bytes().all(|b| b.is_ascii_digit());
        digits && text.parse::<u32>().is_ok_and(|n| n <= max)
    };
    let parts: Vec<&str> = clock.split(':').collect();
    let [hour, minute, second] = parts[..] else { return None };
    if !pair(hour, 23) || !pair(minute, 59) || !pair(second, 59) {
        return None;
    }
    let zone = match rest.find(['Z', 'z', '+', '-'])? {
        0 => rest,
        at => {
            let mut fraction = rest[..at].chars();
            fraction.next()?;
            let digits = fraction.as_str();
            if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
                return None;
            }
            &rest[at..]
        }
    };
    let offset = || {
        let (hours, minutes) = zone.strip_prefix(['+', '-'])?.split_once(':')?;
        (pair(hours, 99) && pair(minutes, 99)).then_some(())
    };
    if zone.eq_ignore_ascii_case("z") { Some(()) } else { offset() }
}

/// As Go reads it: only with capital letters, and without leap seconds.
pub(crate) fn parse_rfc3339(text: &str) -> Option<OffsetDateTime> {
    let is_strict = text.get(10..11)? == "T" && text.get(17..19)? != "60" && !text.ends_with('z');
    OffsetDateTime::parse(text, &Rfc3339).ok().filter(|_| is_strict)
}

/// A string of the format `date` or `date-time`.
pub(crate) fn parse_schema_time(text: &str) -> Option<OffsetDateTime> {
    match text.len() {
        10 => parse_rfc3339(&format!("{text}T00:00:00Z")),
        _ => parse_rfc3339(text),
    }
}

/// The short names of a unit, the start of its long name, and its nanoseconds.
const UNITS: [(&[&str], &str, i64); 8] = [
    (&["ns"], "nano", 1),
    (&["us", "µs", "μs"], "micro", 1_000),
    (&["ms"], "milli", 1_000_000),
    (&["s"], "sec", SECOND_NANOS),
    (&["m"], "min", 60 * SECOND_NANOS),
    (&["h", "hr"], "hour", 3_600 * SECOND_NANOS),
    (&["d"], "day", 86_400 * SECOND_NANOS),
    (&["w", "wk"], "week", 604_800 * SECOND_NANOS),
];

/// A string of the format `duration`: Go's form, or numbers with units anywhere in the text, as in
/// `3 hours`.
pub fn parse_schema_duration(text: &str) -> Option<i64> {
    if let Some(nanos) = go_duration::parse_nanos(text) {
        return Some(nanos);
    }
    let (mut total, mut rest) = (None::<i64>, text);
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        rest = &rest[start..];
        let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let (number, after) = rest.split_at(end);
        let after = after.trim_start_matches([' ', '\t', '\n', '\r', '\x0c']);
        let end = after.find(|c: char| !c.is_ascii_alphabetic() && c != 'µ').unwrap_or(after.len());
        if end > 0 {
            let (count, unit) = (number.parse::<i64>().ok()?, after[..end].to_lowercase());
            let found = UNITS
                .iter()
                .find(|(short, long, _)| short.contains(&&*unit) || unit.starts_with(long));
            if let Some((.., scale)) = found {
                total = Some(total.unwrap_or(0).wrapping_add(count.wrapping_mul(*scale)));
            }
        }
        rest = &after[end..];
    }
    total
}
