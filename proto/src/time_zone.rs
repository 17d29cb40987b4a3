//! Time zones from the IANA database, for schedules that count in Unix seconds.

use jiff::tz::{self, TimeZoneDatabase};
use time::OffsetDateTime;

/// Offsets are seconds east of Greenwich, times seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeZone(tz::TimeZone);

impl TimeZone {
    pub const UTC: Self = Self(tz::TimeZone::UTC);

    /// By its IANA name, from the copy of the database that is part of this program.
    pub fn bundled(name: &str) -> Option<Self> {
        let zone = TimeZoneDatabase::bundled().get(name).ok()?;
        // jiff ignores case and knows `Etc/Unknown`. Go's `LoadLocation` does neither.
        (zone.iana_name() == Some(name)).then_some(Self(zone))
    }

    /// Parses a TZif file (RFC 9636). Returns `None` if it is invalid or has version 1, which
    /// cannot describe times after 2038.
    pub fn read(tzif: &[u8]) -> Option<Self> {
        let [b'T', b'Z', b'i', b'f', b'2'..=u8::MAX, ..] = tzif else { return None };
        tz::TimeZone::tzif("Local", tzif).ok().map(Self)
    }

    /// A time outside jiff's range (the years -9999 to 9999) gets the offset at the nearest end.
    pub fn offset_at(&self, unix: i64) -> i32 {
        let nearest = if unix < 0 { jiff::Timestamp::MIN } else { jiff::Timestamp::MAX };
        self.0.to_offset(jiff::Timestamp::from_second(unix).unwrap_or(nearest)).seconds()
    }

    /// What the clock on the wall says, as if it were UTC. `None` beyond the year 9999.
    pub fn local(&self, unix: i64) -> Option<OffsetDateTime> {
        let local = unix.checked_add(self.offset_at(unix).into())?;
        OffsetDateTime::from_unix_timestamp(local).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Timestamp;

    fn unix(text: &str) -> i64 {
        Timestamp::parse(text).expect(text).unix()
    }

    #[test]
    fn clocks_change_when_the_law_says() {
        for (zone, at, before, after) in [
            ("America/New_York", "2026-03-08T07:00:00Z", -5 * 3600, -4 * 3600),
            ("America/New_York", "2026-11-01T06:00:00Z", -4 * 3600, -5 * 3600),
            ("America/New_York", "1966-04-24T07:00:00Z", -5 * 3600, -4 * 3600),
            ("Europe/Berlin", "2045-03-26T01:00:00Z", 3600, 7200),
            ("Australia/Lord_Howe", "2026-04-04T15:00:00Z", 11 * 3600, 37_800),
            // In the south summer spans the new year, in Nuuk it begins the evening before.
            ("Pacific/Auckland", "2027-09-25T14:00:00Z", 12 * 3600, 13 * 3600),
            ("America/Nuuk", "2026-03-29T01:00:00Z", -2 * 3600, -3600),
        ] {
            let rules = TimeZone::bundled(zone).expect(zone);
            let at = unix(at);
            assert_eq!((rules.offset_at(at - 1), rules.offset_at(at)), (before, after), "{zone}");
        }
        let kolkata = TimeZone::bundled("Asia/Kolkata").expect("a zone");
        assert_eq!(kolkata.offset_at(unix("2050-01-01T00:00:00Z")), 19_800);
        assert_eq!(TimeZone::UTC.offset_at(0), 0);
    }

    #[test]
    fn every_zone_can_be_read_and_no_other() {
        let mut zones = 0;
        for name in TimeZoneDatabase::bundled().available() {
            assert!(TimeZone::bundled(name.as_str()).is_some(), "{name}");
            zones += 1;
        }
        assert!(zones > 400, "{zones}");
        for name in ["", "Mars/Olympus", "europe/berlin", "utc", "Etc/Unknown", "../etc/passwd"] {
            assert_eq!(TimeZone::bundled(name), None, "{name}");
        }
    }

    #[test]
    fn times_out_of_range_have_an_offset_but_no_local_time() {
        let berlin = TimeZone::bundled("Europe/Berlin").expect("a zone");
        // Before 1893 Berlin used local mean time, 53 minutes and 28 seconds east.
        assert_eq!((berlin.offset_at(i64::MIN), berlin.offset_at(i64::MAX)), (3208, 3600));
        assert_eq!((berlin.local(i64::MIN), berlin.local(i64::MAX)), (None, None));
    }

    /// A version 2 file with no transitions, one local time type and a POSIX `TZ` rule.
    fn tzif(rule: &str) -> Vec<u8> {
        let counts = [0, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
        let block = [&b"TZif2"[..], &[0; 15], &counts, &[0; 6], b"STD\0"].concat();
        [&block[..], &block, b"\n", rule.as_bytes(), b"\n"].concat()
    }

    #[test]
    fn rules_by_day_of_the_year() {
        let offsets =
            |rule: &str, at: &str| TimeZone::read(&tzif(rule)).expect(rule).offset_at(unix(at));
        // 1 March is the 60th day of a common year, also in a leap year.
        assert_eq!(offsets("STD0DST,J60/0,J300/0", "2028-02-29T23:59:59Z"), 0);
        assert_eq!(offsets("STD0DST,J60/0,J300/0", "2028-03-01T00:00:00Z"), 3600);
        assert_eq!(offsets("<+02>-2<+04>-4,59/0,300/0", "2028-02-28T22:00:00Z"), 4 * 3600);
        for broken in [
            "STD",
            "STD0DST",
            "STD0DST,M13.1.0,M3.1.0",
            "STD0DST,M3.6.0,M4.1.0",
            "STD0DST,J1,J2,J3",
        ] {
            assert_eq!(TimeZone::read(&tzif(broken)), None, "{broken}");
        }
    }

    #[test]
    fn truncated_and_version_1_files_are_rejected() {
        let mut file = tzif("STD0DST,M3.5.0,M10.5.0");
        assert!(TimeZone::read(&file).is_some());
        for end in 0..file.len() {
            assert_eq!(TimeZone::read(&file[..end]), None, "{end} bytes");
        }
        file[4] = 0;
        assert_eq!(TimeZone::read(&file), None);
    }

    #[test]
    fn a_corrupt_file_is_rejected_or_gives_an_offset_in_range() {
        let file = tzif("STD0DST,M3.5.0,M10.5.0");
        for at in 0..file.len() {
            let mut corrupt = file.clone();
            corrupt[at] ^= 0xff;
            let offset = TimeZone::read(&corrupt).map(|zone| zone.offset_at(u32::MAX.into()));
            assert!(offset.is_none_or(|seconds| seconds.abs() < 26 * 3600), "byte {at}");
        }
    }
}
