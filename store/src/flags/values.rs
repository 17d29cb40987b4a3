//! Values of flags as Go's `flag` package reads them.

use std::time::Duration;

use skiff_proto::go_duration::parse_nanos;

/// `strconv.ParseBool`.
pub fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("must be true or false".to_owned()),
    }
}

/// Longer than any machine runs.
const LONGEST: Duration = Duration::from_secs(100 * 365 * 86400);

/// `time.ParseDuration`, without a sign: `10m`, `1h30m`, `1.5s`, `0`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let nanos = parse_nanos(text).filter(|_| !text.starts_with(['+', '-']));
    let duration = nanos.and_then(|nanos| u64::try_from(nanos).ok()).map(Duration::from_nanos);
    let duration = duration.filter(|duration| *duration <= LONGEST);
    duration.ok_or_else(|| format!("{text:?} must be a duration such as 10m, 5s or 1h30m"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        let of = |text| duration(text).ok();
        assert_eq!(of("0"), Some(Duration::ZERO));
        assert_eq!(of("10m"), Some(Duration::from_secs(600)));
        assert_eq!(of("1h30m"), Some(Duration::from_secs(5400)));
        assert_eq!(of("1.5s"), Some(Duration::from_millis(1500)));
        assert_eq!(of("250ms"), Some(Duration::from_millis(250)));
        for bad in ["", "10", "m", "-5s", "1d", "1..5s", "5 s", "9999999999h"] {
            assert!(duration(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn booleans() {
        assert_eq!((boolean("T"), boolean("0")), (Ok(true), Ok(false)));
        assert!(boolean("yes").is_err());
    }
}
