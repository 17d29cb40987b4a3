//! Fuzz targets for the JSON scanner and the scalars of objects.

use serde_json::Value;

use crate::json::Reader;
use crate::model::Pod;
use crate::{Model, Quantity, Selector, Timestamp};

/// The scanner agrees with serde_json, and a model reads back what it wrote.
#[test]
fn fuzz_json() {
    let seeds = [
        r#"{"metadata":{"name":"a\n\u00e9\ud83d\ude00","labels":{"a":"é"},"generation":-1}}"#,
        r#"{"spec":{"containers":[{"name":"c","resources":{"limits":{"cpu":"1.5"}}}]}}"#,
        r#" {"x":[0, -1.5e+3, true, false, null, {}, [[]], "\"\\\/"]} "#,
    ];
    skiff_fuzz::check(20_000, &seeds, |input| {
        let Ok(text) = std::str::from_utf8(input) else { return false };
        let mut reader = Reader::new(text);
        let scanned = reader.skip().and_then(|()| reader.end());
        let is_json = serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
        if scanned.as_ref().is_err_and(|error| error == "exceeded max depth") {
            return false;
        }
        assert_eq!(scanned.is_ok(), is_json, "{scanned:?}");
        if let Ok(Value::String(expected)) = serde_json::from_str(text) {
            assert_eq!(Reader::new(text.trim_start()).string().as_deref(), Ok(&*expected));
        }
        let Ok(pod) = Pod::from_json(input) else { return false };
        assert!(is_json);
        let written = serde_json::to_vec(&pod).expect("a model serializes");
        Pod::from_json(&written).expect("a model reads what it wrote");
        true
    });
}

/// Times, quantities and label selectors parse again after they are printed.
#[test]
fn fuzz_scalars() {
    let seeds = [
        "2024-02-29T23:59:59Z",
        "0000-01-01T00:00:00.000120+00:00",
        "9999-12-31T23:59:59-00:00",
        "1.5Gi",
        "-12e-3",
        "9223372036854775807m",
        "a=b,c!=d,e in (f,g),h notin (i),j,!k,l>1",
    ];
    skiff_fuzz::check(30_000, &seeds, |input| {
        let Ok(text) = std::str::from_utf8(input) else { return false };
        let time = Timestamp::parse(text).inspect(|time| {
            let again = Timestamp::parse(&time.to_string());
            assert_eq!(again.map(|again| again.unix()), Some(time.unix()));
        });
        let quantity = Quantity::parse(text).inspect(|quantity| {
            let canonical = quantity.plus(&Quantity::from_value(0)).to_string();
            let again = Quantity::parse(&canonical).expect("it parses again");
            // More than 19 digits are rounded up.
            assert!(again == *quantity || canonical.len() > 19, "{canonical}");
        });
        let selector = Selector::parse(text).inspect(|selector| {
            assert_eq!(Selector::parse(&selector.to_string()).as_ref(), Ok(selector));
        });
        time.is_some() || quantity.is_some() || selector.is_ok()
    });
}
