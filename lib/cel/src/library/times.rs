//! The parts of timestamps and durations.

use skiff_proto::time_zone::TimeZone;
use time::OffsetDateTime;

use super::{Function, UNIT};
use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::value::Value;

/// The years 1 to 9999, in Unix time.
pub(super) const FIRST_SECOND: i64 = -62_135_596_800;
const LAST_SECOND: i64 = 253_402_300_799;
/// Dates and weekdays repeat after this time.
const CYCLE_YEARS: i32 = 400;
const CYCLE_SECONDS: i128 = 146_097 * 86_400;
/// The work of loading a time zone.
const ZONE_WORK: usize = 100;

/// A table of the methods of durations, and of those of timestamps with and without a time zone.
macro_rules! getters {
    ($($unit:literal: $nanos:literal,)* ; $($name:literal: |$at:ident| $part:expr,)*) => {
        &[
            $((concat!("duration.", $unit, "() -> int"), UNIT, |_, a| whole(&a[0], $nanos)),)*
            $(
                (concat!("timestamp.", $name, "() -> int"), UNIT, |cx, a| {
                    local(cx, a).map(|$at| Value::Int($part.into()))
                }),
                (concat!("timestamp.", $name, "(string) -> int"), UNIT, |cx, a| {
                    local(cx, a).map(|$at| Value::Int($part.into()))
                }),
            )*
        ]
    };
}

pub(super) const FUNCTIONS: &[Function] = getters! {
    "getHours": 3_600_000_000_000,
    "getMinutes": 60_000_000_000,
    "getSeconds": 1_000_000_000,
    "getMilliseconds": 1_000_000,
    ;
    "getFullYear": |at| at.year() + CYCLE_YEARS,
    "getMonth": |at| u8::from(at.month()) - 1,
    "getDayOfYear": |at| at.ordinal() - 1,
    "getDayOfMonth": |at| at.day() - 1,
    "getDate": |at| at.day(),
    "getDayOfWeek": |at| at.weekday().number_days_from_sunday(),
    "getHours": |at| at.hour(),
    "getMinutes": |at| at.minute(),
    "getSeconds": |at| at.second(),
    "getMilliseconds": |at| at.millisecond(),
};

pub(super) fn overflow() -> EvalError {
    EvalError::new("timestamp overflow")
}

pub(super) fn timestamp(at: Option<OffsetDateTime>) -> Result<Value<'static>> {
    let at = at.filter(|at| (FIRST_SECOND..=LAST_SECOND).contains(&at.unix_timestamp()));
    at.map(Value::Timestamp).ok_or_else(overflow)
}

fn whole(duration: &Value<'_>, unit_nanos: i64) -> Result<Value<'static>> {
    let Value::Duration(nanos) = duration else { return Err(EvalError::no_overload()) };
    Ok(Value::Int(nanos / unit_nanos))
}

/// The wall-clock time of the first argument in the time zone of the second, or else in UTC.
/// It is [`CYCLE_YEARS`] early, because `OffsetDateTime` cannot hold the year 10000.
fn local(cx: &mut Context, args: &[Value<'_>]) -> Result<OffsetDateTime> {
    let Value::Timestamp(at) = &args[0] else { return Err(EvalError::no_overload()) };
    let zone = args.get(1).map_or(Ok(""), Value::as_str)?;
    let offset = match zone.split_once(':') {
        None if zone.is_empty() => Some(0),
        None => {
            cx.work(ZONE_WORK)?;
            TimeZone::bundled(zone).map(|zone| zone.offset_at(at.unix_timestamp()))
        }
        Some((hours, minutes)) => {
            let sign = if zone.starts_with('-') { -1 } else { 1 };
            let parse = |text: &str| text.parse::<i16>().ok().map(i32::from);
            parse(hours)
                .zip(parse(minutes))
                .map(|(hours, minutes)| hours * 3600 + sign * minutes * 60)
        }
    };
    let offset = offset.ok_or_else(|| EvalError::new(format!("unknown time zone {zone}")))?;
    let nanos = at.unix_timestamp_nanos() + (i128::from(offset) - CYCLE_SECONDS) * 1_000_000_000;
    OffsetDateTime::from_unix_timestamp_nanos(nanos).map_err(|_| overflow())
}
