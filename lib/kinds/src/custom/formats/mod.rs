//! `format`: the formats that upstream checks. Any other is ignored, with a warning when the
//! definition is written.

mod codes;
mod net;

use skiff_cel::syntax::{Url, is_base64, is_uuid, time};

use super::schema::Shape;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Format {
    BsonObjectId,
    Uri,
    Email,
    Hostname,
    Ipv4,
    Ipv6,
    Cidr,
    Mac,
    Uuid,
    Uuid3,
    Uuid4,
    Uuid5,
    Isbn,
    Isbn10,
    Isbn13,
    CreditCard,
    Ssn,
    HexColor,
    RgbColor,
    Byte,
    Password,
    Date,
    Duration,
    DateTime,
    ShortName,
    LongName,
    Int32,
    Int64,
    Float,
    Double,
}

const TEXTS: [(&str, Format); 26] = [
    ("bsonobjectid", Format::BsonObjectId),
    ("uri", Format::Uri),
    ("email", Format::Email),
    ("hostname", Format::Hostname),
    ("ipv4", Format::Ipv4),
    ("ipv6", Format::Ipv6),
    ("cidr", Format::Cidr),
    ("mac", Format::Mac),
    ("uuid", Format::Uuid),
    ("uuid3", Format::Uuid3),
    ("uuid4", Format::Uuid4),
    ("uuid5", Format::Uuid5),
    ("isbn", Format::Isbn),
    ("isbn10", Format::Isbn10),
    ("isbn13", Format::Isbn13),
    ("creditcard", Format::CreditCard),
    ("ssn", Format::Ssn),
    ("hexcolor", Format::HexColor),
    ("rgbcolor", Format::RgbColor),
    ("byte", Format::Byte),
    ("password", Format::Password),
    ("date", Format::Date),
    ("duration", Format::Duration),
    ("date-time", Format::DateTime),
    ("k8s-short-name", Format::ShortName),
    ("k8s-long-name", Format::LongName),
];

const INTEGERS: [(&str, Format); 2] = [("int32", Format::Int32), ("int64", Format::Int64)];
const NUMBERS: [(&str, Format); 2] = [("float", Format::Float), ("double", Format::Double)];

impl Format {
    /// The format that a schema of this shape means, if upstream checks it there.
    pub fn named(shape: Shape, name: &str) -> Option<Self> {
        let find = |known: &[(&str, Self)]| {
            known.iter().find(|(known, _)| *known == name).map(|(_, format)| *format)
        };
        match shape {
            Shape::Integer => find(&INTEGERS),
            Shape::Number => find(&NUMBERS),
            Shape::Any | Shape::String => {
                // Dashes do not count: `datetime` is `date-time`.
                let same = |known: &str| {
                    known.bytes().filter(|b| *b != b'-').eq(name.bytes().filter(|b| *b != b'-'))
                };
                TEXTS.iter().find(|(known, _)| same(known)).map(|(_, format)| *format)
            }
            Shape::Boolean | Shape::Object | Shape::Array => None,
        }
    }

    pub fn name(self) -> &'static str {
        let all = TEXTS.iter().chain(&INTEGERS).chain(&NUMBERS);
        all.into_iter().find(|(_, format)| *format == self).map_or("", |(name, _)| name)
    }

    /// Whether a text is of this format.
    pub fn accepts(self, text: &str) -> bool {
        match self {
            Self::BsonObjectId => text.len() == 24 && text.bytes().all(|b| b.is_ascii_hexdigit()),
            Self::Uri => Url::parse(text).is_ok(),
            Self::Email => net::is_email(text),
            Self::Hostname => net::is_hostname(text),
            Self::Ipv4 => net::is_ipv4(text),
            Self::Ipv6 => net::is_ipv6(text),
            Self::Cidr => net::is_cidr(text),
            Self::Mac => net::is_mac(text),
            Self::Uuid => is_uuid(text, None),
            Self::Uuid3 => is_uuid(text, Some('3')),
            Self::Uuid4 => is_uuid(text, Some('4')),
            Self::Uuid5 => is_uuid(text, Some('5')),
            Self::Isbn => codes::is_isbn10(text) || codes::is_isbn13(text),
            Self::Isbn10 => codes::is_isbn10(text),
            Self::Isbn13 => codes::is_isbn13(text),
            Self::CreditCard => codes::is_credit_card(text),
            Self::Ssn => codes::is_ssn(text),
            Self::HexColor => codes::is_hex_color(text),
            Self::RgbColor => codes::is_rgb_color(text),
            Self::Byte => is_base64(text),
            Self::Date => time::is_date(text),
            Self::Duration => time::parse_schema_duration(text).is_some(),
            Self::DateTime => time::is_date_time(text),
            Self::ShortName => crate::builtin::shared::names::dns_label(text).is_empty(),
            Self::LongName => crate::builtin::shared::names::subdomain(text).is_empty(),
            // Those of numbers are ranges, and a password is any text.
            Self::Password | Self::Int32 | Self::Int64 | Self::Float | Self::Double => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, good: &[&str], bad: &[&str]) {
        let format = Format::named(Shape::String, name).unwrap_or_else(|| panic!("{name}"));
        good.iter().for_each(|text| assert!(format.accepts(text), "{name} {text:?}"));
        bad.iter().for_each(|text| assert!(!format.accepts(text), "{name} {text:?}"));
    }

    #[test]
    fn names_follow_the_shape() {
        assert_eq!(Format::named(Shape::String, "datetime"), Some(Format::DateTime));
        assert_eq!(Format::named(Shape::Any, "date-time"), Some(Format::DateTime));
        assert_eq!(Format::named(Shape::Integer, "int32"), Some(Format::Int32));
        assert_eq!(Format::named(Shape::String, "int32"), None);
        assert_eq!(Format::named(Shape::Integer, "uint16"), None);
        assert_eq!(Format::named(Shape::Object, "date"), None);
        assert_eq!(Format::named(Shape::String, "int-or-string"), None);
        for (name, format) in TEXTS {
            assert_eq!(format.name(), name);
        }
    }

    #[test]
    fn times() {
        check("date", &["2024-02-29", "0001-01-01"], &["2023-02-29", "2024-2-9", "", "20240229"]);
        check(
            "date-time",
            &["2014-12-15T19:30:20Z", "2014-12-15t19:30:20.123456+02:00"],
            &["2014-12-15", "2014-12-15T24:00:00Z", "2014-12-15T19:30:20", "2014-12-15 19:30:20Z"],
        );
        check(
            "duration",
            &["1h30m", "5s", "0", "-1.5h", ".5s", "22 ns", "3 hours", "2 days", "1w", "1 µs"],
            &["", "5", "1x", "h", "forever", "99999999999999999999 hours"],
        );
    }

    #[test]
    fn addresses() {
        check("ipv4", &["10.0.0.1", "010.0.0.001"], &["10.0.0", "256.0.0.1", "::1", "1.2.3.4.5"]);
        check("ipv6", &["::1", "fe80::1", "::ffff:1.2.3.4"], &["10.0.0.1", "fe80::1%eth0", "g::"]);
        check(
            "cidr",
            &["10.0.0.0/8", "fd00::/64", "010.0.0.0/8"],
            &["10.0.0.0", "10.0.0.0/33", "x/8", "::/129", "10.0.0.0/+8"],
        );
        check(
            "mac",
            &["01:23:45:67:89:ab", "01-23-45-67-89-ab", "0123.4567.89ab"],
            &["01:23:45:67:89", "01:23:45:67:89:zz", "01:23-45:67:89:ab", ""],
        );
        check(
            "hostname",
            &["example.com", "a", "888.com", "my-host.example.org", "xn--bcher-kva.example"],
            &["", "-a.com", "a..b", "exa mple.com", "a_b.com", "example.c"],
        );
        check(
            "uri",
            &["https://example.com/a?b=c", "/path", "http://[::1]:80/", "mailto:a@b", "*"],
            &["", "example.com", "http://a b/", "http://[::1", "http://a:port/", "/%zz", ":x"],
        );
        check(
            "email",
            &["a@example.com", "Some One <a.b@example.com>", "\"a b\"@example.com"],
            &["", "a", "@b", "a@", "a b@c", "a@b c", "a@@b"],
        );
    }

    #[test]
    fn codes() {
        check(
            "uuid",
            &["A987FBC9-4BED-3078-8F07-9141BA07C9F3", "a987fbc94bed30788f079141ba07c9f3"],
            &["a987fbc9-4bed-3078-8f07-9141ba07c9f", "", "x987fbc94bed30788f079141ba07c9f3"],
        );
        check(
            "uuid4",
            &["57b73598-8764-4ad0-a76a-679bb6640eb1"],
            &["57b73598-8764-3ad0-a76a-679bb6640eb1", "57b73598-8764-4ad0-c76a-679bb6640eb1"],
        );
        check(
            "isbn",
            &["0321751043", "978-0321751041", "080442957X"],
            &["0321751044", "97803217510410"],
        );
        check("creditcard", &["4111 1111 1111 1111"], &["4111111111111112", "1"]);
        check("ssn", &["111-11-1111"], &["111111111", "1111-1-1111", ""]);
        check("hexcolor", &["#FFFFFF", "abc"], &["#ffff", "#ggg"]);
        check("rgbcolor", &["rgb(255, 0,1)"], &["rgb(256,0,0)", "rgb(01,0,0)", "rgb(1,2)"]);
        check("byte", &["YWJj", "YQ==", "YWI="], &["", "YQ=", "YQ", "Y!==", "====", "YQ==YQ=="]);
        check("bsonobjectid", &["507f1f77bcf86cd799439011"], &["507f1f77bcf86cd79943901"]);
        check("k8s-short-name", &["a-1"], &["A", "-a", ""]);
        check("k8s-long-name", &["a.b-c"], &["a..b", "A.b"]);
        check("password", &["", "x"], &[]);
    }
}
