//! Ages as kubectl prints them.

use std::time::Duration;

/// `HumanDuration` of upstream's `k8s.io/apimachinery/pkg/util/duration`: at most two units,
/// with less detail the longer it is.
pub fn human(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let (minutes, hours) = (seconds / 60, seconds / 3600);
    let days = hours / 24;
    let two = |a: u64, ua: &str, b: u64, ub: &str| {
        if b == 0 { format!("{a}{ua}") } else { format!("{a}{ua}{b}{ub}") }
    };
    match seconds {
        0..120 => format!("{seconds}s"),
        120..600 => two(minutes, "m", seconds % 60, "s"),
        600..10_800 => format!("{minutes}m"),
        10_800..28_800 => two(hours, "h", minutes % 60, "m"),
        28_800..172_800 => format!("{hours}h"),
        172_800..691_200 => two(days, "d", hours % 24, "h"),
        691_200..63_072_000 => format!("{days}d"),
        63_072_000..252_288_000 => two(days / 365, "y", days % 365, "d"),
        _ => format!("{}y", days / 365),
    }
}

#[cfg(test)]
mod tests {
    use super::human;
    use std::time::Duration;

    #[test]
    fn the_format_changes_at_each_threshold() {
        let (minute, hour, day, year) = (60, 3600, 86_400, 365 * 86_400);
        for (seconds, expected) in [
            (0, "0s"),
            (101, "101s"),
            (2 * minute - 1, "119s"),
            (2 * minute, "2m"),
            (7 * minute + 42, "7m42s"),
            (10 * minute - 1, "9m59s"),
            (10 * minute + 30, "10m"),
            (3 * hour - 1, "179m"),
            (3 * hour + 25 * minute, "3h25m"),
            (8 * hour - 1, "7h59m"),
            (8 * hour + 30 * minute, "8h"),
            (2 * day - 1, "47h"),
            (2 * day + 13 * hour, "2d13h"),
            (6 * day + 59 * minute, "6d"),
            (8 * day - 1, "7d23h"),
            (8 * day + 12 * hour, "8d"),
            (2 * year - 1, "729d"),
            (2 * year + 90 * day, "2y90d"),
            (8 * year - 1, "7y364d"),
            (8 * year + 200 * day, "8y"),
        ] {
            assert_eq!(human(Duration::from_secs(seconds)), expected);
        }
    }
}
