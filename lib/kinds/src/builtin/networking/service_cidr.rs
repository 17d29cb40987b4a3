//! ServiceCIDRs: the ranges that cluster IPs are allocated from.

use serde_json::Value;
use skiff_proto::value::items;

use super::ip_address::without_leading_zeros;
use crate::builtin::shared::meta::{CONDITION, OBJECT_META};
use crate::builtin::shared::names::{self, Faults, parse_cidr};
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::{ALL_METADATA, Rules};
use crate::validation::Errors;
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::SERVICE_CIDRS,
    kind: "ServiceCIDR",
    singular: "servicecidr",
    namespaced: false,
    subresources: &["status"],
    fields: &SERVICE_CIDR,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    status_keeps: ALL_METADATA,
    validate_new,
    validate_change,
    ..Rules::DEFAULT
};

tables! {
    /// Address ranges that the cluster IPs of Services are allocated from.
    static SERVICE_CIDR = "ServiceCIDR" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &SPEC).always(),
        3: object("status", &STATUS).always(),
    }

    /// The ranges of a ServiceCIDR.
    static SPEC = "ServiceCIDRSpec" {
        /// Ranges in CIDR notation, at most one per IP family. Immutable, except that a second
        /// family can be added.
        1: strings("cidrs"),
    }

    /// The state of a ServiceCIDR.
    static STATUS = "ServiceCIDRStatus" {
        /// Ready is False if the ServiceCIDR is being deleted and Services still use it.
        1: objects("conditions", &CONDITION).keyed(&["type"]).merge("type"),
    }
}

fn cidrs(object: &Value) -> Vec<&str> {
    items(&object["spec"]["cidrs"]).iter().filter_map(Value::as_str).collect()
}

fn validate_new(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let spec = root.field("spec");
    let (path, cidrs) = (spec.field("cidrs"), cidrs(object));
    match cidrs.len() {
        0 => errors.required(&path, "at least one CIDR required"),
        3.. => errors.invalid(&path, object["spec"].clone(), "may only hold up to 2 values"),
        _ => {
            for (at, cidr) in cidrs.iter().enumerate() {
                errors.faults(&path.index(at), cidr, canonical_cidr(cidr));
            }
        }
    }
    if let [first, second] = cidrs[..]
        && let (Some(first), Some(second)) = (parse_cidr(first), parse_cidr(second))
        && first.addr().is_ipv4() == second.addr().is_ipv4()
    {
        let why = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
        errors.invalid(&path, cidrs, why);
    }
    errors.into_vec()
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    const IMMUTABLE: &str = "field is immutable";
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let spec = root.field("spec");
    let (path, after, before) = (spec.field("cidrs"), cidrs(new), cidrs(old));
    let adds_family = (before.len(), after.len()) == (1, 2);
    if before.len() != after.len() && !adds_family {
        errors.invalid(&path, new["spec"]["cidrs"].clone(), IMMUTABLE);
        return errors.into_vec();
    }
    for (at, (before, after)) in before.iter().zip(&after).enumerate() {
        if before != after {
            errors.invalid(&path.index(at), *after, IMMUTABLE);
        }
    }
    let mut errors = errors.into_vec();
    if adds_family {
        errors.extend(validate_new(new));
    }
    errors
}

fn canonical_cidr(text: &str) -> Faults {
    let plain = without_leading_zeros(text);
    let Some(net) = parse_cidr(&plain) else { return names::cidr(&plain) };
    let fault = if plain != text {
        "must not have leading 0s in IP or prefix length".to_owned()
    } else if net.addr() != net.addr().to_canonical() {
        "must not have an IPv4-mapped IPv6 address".to_owned()
    } else if net != net.trunc() {
        "must not have bits set beyond the prefix length".to_owned()
    } else if net.to_string() != text {
        format!("must be in canonical form (\"{net}\")")
    } else {
        return Faults::new();
    };
    vec![fault]
}

static COLUMNS: Columns = Columns {
    columns: &[Column::NAME, Column::text("CIDRs", "Ranges for cluster IPs."), Column::AGE],
    cells: |object, now| vec![name(object), cidrs(object).join(",").into(), age(object, now)],
};
