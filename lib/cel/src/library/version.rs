//! Semantic versions.

use semver::{BuildMetadata, Version};

use super::Cost::Scan;
use super::{Function, UNIT};
use crate::error::{EvalError, Result};
use crate::value::{Opaque, Value};

pub(crate) const SEMVER: &str = "kubernetes.Semver";

pub(super) const FUNCTIONS: &[Function] = &[
    ("isSemver(string) -> bool", Scan(1), |_, a| Ok(parse(a).is_ok().into())),
    ("isSemver(string, bool) -> bool", Scan(1), |_, a| Ok(parse(a).is_ok().into())),
    ("semver(string) -> Semver", Scan(1), |_, a| parse(a)),
    ("semver(string, bool) -> Semver", Scan(1), |_, a| parse(a)),
    ("Semver.major() -> int", UNIT, |_, a| Ok(Value::Int(version(&a[0])?.major as i64))),
    ("Semver.minor() -> int", UNIT, |_, a| Ok(Value::Int(version(&a[0])?.minor as i64))),
    ("Semver.patch() -> int", UNIT, |_, a| Ok(Value::Int(version(&a[0])?.patch as i64))),
    ("Semver.isGreaterThan(Semver) -> bool", UNIT, |_, a| Ok((compare(a)? > 0).into())),
    ("Semver.isLessThan(Semver) -> bool", UNIT, |_, a| Ok((compare(a)? < 0).into())),
    ("Semver.compareTo(Semver) -> int", UNIT, |_, a| compare(a).map(Value::Int)),
];

pub(crate) fn parse(args: &[Value<'_>]) -> Result<Value<'static>> {
    let text = args[0].as_str()?;
    let parsed = match args.get(1) {
        Some(Value::Bool(true)) => Version::parse(&normalize(text)),
        _ => Version::parse(text),
    };
    let version =
        parsed.map_err(|why| EvalError::new(format!("invalid semantic version: {why}")))?;
    // Build metadata does not count in comparisons.
    Ok(Opaque::Version(Version { build: BuildMetadata::EMPTY, ..version }).into())
}

/// Drops a leading `v` and leading zeros, and adds a missing minor or patch version.
fn normalize(text: &str) -> String {
    let mut parts: Vec<&str> = text.strip_prefix('v').unwrap_or(text).splitn(3, '.').collect();
    parts.resize(3, "0");
    for part in &mut parts {
        while matches!(part.as_bytes(), [b'0', b'0'..=b'9', ..]) {
            *part = &part[1..];
        }
    }
    parts.join(".")
}

fn version<'v>(value: &'v Value<'_>) -> Result<&'v Version> {
    match value.as_opaque()? {
        Opaque::Version(version) => Ok(version),
        _ => Err(EvalError::no_overload()),
    }
}

fn compare(args: &[Value<'_>]) -> Result<i64> {
    Ok(version(&args[0])?.cmp(version(&args[1])?) as i64)
}
