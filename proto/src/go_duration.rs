//! Durations as Go writes them: `1h30m`, `1.5s`, `-10s`, `0`.

use std::time::Duration;

const SECOND: i64 = 1_000_000_000;

/// Negative and zero have meanings of their own, which each flag says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct GoDuration {
    nanos: i64,
}

impl GoDuration {
    pub const ZERO: Self = Self { nanos: 0 };

    /// `None`: it is negative.
    pub fn positive(self) -> Option<Duration> {
        u64::try_from(self.nanos).ok().map(Duration::from_nanos)
    }

    /// Whole seconds, a part of one as a whole one.
    pub fn seconds(self) -> i64 {
        self.nanos / SECOND + i64::from(self.nanos % SECOND > 0)
    }
}

impl std::str::FromStr for GoDuration {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_nanos(text).map(|nanos| Self { nanos }).ok_or_else(|| {
            format!("invalid duration {text:?}: expected a form such as 5s, 2m or 1h30m")
        })
    }
}

/// Go's `time.ParseDuration`, in nanoseconds.
pub fn parse_nanos(text: &str) -> Option<i64> {
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    if rest == "0" {
        return Some(0);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut nanos = 0i128;
    loop {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let unit;
        (unit, rest) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let scale = i128::from(unit_nanos(unit)?);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if whole.len() + fraction.len() == 0 {
            return None;
        }
        let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
        let add_digit = |below, c: char| Some((i128::from(c.to_digit(10)?) * scale + below) / 10);
        nanos += i128::from(whole) * scale + fraction.chars().rev().try_fold(0, add_digit)?;
        let signed = i64::try_from(if text.starts_with('-') { -nanos } else { nanos }).ok()?;
        if rest.is_empty() {
            return Some(signed);
        }
    }
}

fn unit_nanos(unit: &str) -> Option<i64> {
    Some(match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" => SECOND,
        "m" => 60 * SECOND,
        "h" => 3600 * SECOND,
        _ => return None,
    })
}

/// As Go prints a duration: `1h0m5s`, `15.23s`, `500ms`.
pub fn format(duration: Duration) -> String {
    let seconds = duration.as_secs();
    // `Debug` chooses the same units as Go below a minute, and trims the same zeros.
    let rest = Duration::new(seconds % 60, duration.subsec_nanos());
    let rest_seconds = rest.as_nanos() as f64 / 1e9;
    match (seconds / 3600, seconds / 60 % 60) {
        (0, 0) if !rest.is_zero() => format!("{rest:?}"),
        (0, 0) => "0s".to_owned(),
        (0, minutes) => format!("{minutes}m{rest_seconds}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{rest_seconds}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_and_printing_are_exact() {
        for text in
            ["0s", "1ns", "1.5µs", "500ms", "15.23s", "1m0s", "1m0.5s", "2562047h47m16.854775807s"]
        {
            let duration = text.parse::<GoDuration>().expect(text).positive().expect(text);
            assert_eq!(format(duration), text);
        }
        assert_eq!(parse_nanos("-2562047h47m16.854775808s"), Some(i64::MIN));
        assert_eq!(parse_nanos("2562047h47m16.854775808s"), None);
    }

    #[test]
    fn durations_as_in_go() {
        for (text, seconds) in [
            ("5s", 5),
            ("2m", 120),
            ("1h30m", 5400),
            ("1.5m", 90),
            ("500ms", 1),
            ("1µs", 1),
            ("0", 0),
            ("-0", 0),
            ("0s", 0),
            ("-10s", -10),
            ("+1s", 1),
        ] {
            assert_eq!(text.parse::<GoDuration>().expect(text).seconds(), seconds, "{text}");
        }
        for text in ["", "5", "s", "5x", "-", "1..5s", "µ", "5 s", "99999999999h", "1e3s", "-1"] {
            assert!(text.parse::<GoDuration>().is_err(), "{text}");
        }
        let negative: GoDuration = "-1ns".parse().expect("a duration");
        assert!(negative < GoDuration::ZERO && negative.positive().is_none());
    }
}
