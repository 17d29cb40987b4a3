//! Named formats: `format.dns1123Label().validate(name)`.

use skiff_proto::names::{dns_1035_label, dns_label, label_value, qualified_name, subdomain};

use super::Cost::ScanSecond;
use super::{Function, UNIT};
use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::syntax::{Url, is_base64, is_uuid, time};
use crate::value::{Opaque, Value};

pub(crate) const FORMAT: &str = "kubernetes.NamedFormat";

/// Defines each format with the function that lists what is wrong with a string.
macro_rules! formats {
    ($($name:literal: $check:expr,)*) => {
        const FORMATS: &[(&str, Check)] = &[$(($name, $check)),*];

        pub(super) const FUNCTIONS: &[Function] = &[
            ("format.named(string) -> optional<NamedFormat>", UNIT, named),
            ("NamedFormat.validate(string) -> optional<list<string>>", ScanSecond, validate),
            $((concat!("format.", $name, "() -> NamedFormat"), UNIT, |_, _| {
                Ok(Opaque::Format($name).into())
            }),)*
        ];
    };
}

type Check = fn(&str) -> Vec<String>;

formats! {
    "dns1123Label": dns_label,
    "dns1123Subdomain": subdomain,
    "dns1035Label": dns_1035_label,
    "dns1123LabelPrefix": |text| dns_label(&complete(text)),
    "dns1123SubdomainPrefix": |text| subdomain(&complete(text)),
    "dns1035LabelPrefix": |text| dns_1035_label(&complete(text)),
    "qualifiedName": qualified_name,
    "labelValue": label_value,
    "uri": |text| Url::parse(text).err().iter().map(ToString::to_string).collect(),
    "uuid": |text| unless(is_uuid(text, None), "does not match the UUID format"),
    "byte": |text| unless(is_base64(text), "invalid base64"),
    "date": |text| unless(time::is_date(text), "invalid date"),
    "datetime": |text| unless(time::is_date_time(text), "invalid datetime"),
}

fn unless(is_valid: bool, problem: &str) -> Vec<String> {
    if is_valid { Vec::new() } else { vec![problem.to_owned()] }
}

/// A prefix may end with a dash. Kubernetes replaces it, and the byte before it, with a letter.
fn complete(prefix: &str) -> String {
    let stem = prefix.strip_suffix('-').and_then(|stem| stem.get(..stem.len().checked_sub(1)?));
    stem.map_or_else(|| prefix.to_owned(), |stem| format!("{stem}a"))
}

fn find(name: &str) -> Option<&'static (&'static str, Check)> {
    FORMATS.iter().find(|(known, _)| *known == name)
}

fn named<'a>(_: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    Value::optional(find(args[0].as_str()?).map(|(name, _)| Opaque::Format(name).into()))
}

fn validate<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let Opaque::Format(name) = args[0].as_opaque()? else { return Err(EvalError::no_overload()) };
    cx.work(args[1].size())?;
    let problems = find(name).ok_or_else(EvalError::no_overload)?.1(args[1].as_str()?);
    Value::optional((!problems.is_empty()).then(|| cx.strings(problems)).transpose()?)
}
