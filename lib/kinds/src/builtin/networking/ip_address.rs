//! IPAddresses: each reserves the address that is its name.

use std::net::IpAddr;

use serde_json::Value;

use crate::builtin::shared::meta::{NameRule, OBJECT_META};
use crate::builtin::shared::names::{self, Faults, path_segment, subdomain};
use crate::columns::{Column, Columns, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::IP_ADDRESSES,
    kind: "IPAddress",
    singular: "ipaddress",
    short_names: &["ip"],
    namespaced: false,
    fields: &IP_ADDRESS,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules =
    Rules { name: NameRule::PathSegment, validate, validate_change, ..Rules::DEFAULT };

tables! {
    /// Reserves the IP address that is its name, so that no Service gets it as a cluster IP.
    static IP_ADDRESS = "IPAddress" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &SPEC).always(),
    }

    /// What an IP address is allocated to.
    static SPEC = "IPAddressSpec" {
        /// Object that holds the address. Immutable.
        1: object("parentRef", &PARENT_REFERENCE).required(),
    }

    /// Identifies the object that holds an IP address.
    static PARENT_REFERENCE = "ParentReference" {
        /// API group of the object.
        1: string("group"),
        /// Plural resource name, such as services.
        2: string("resource").required(),
        /// Namespace of the object.
        3: string("namespace"),
        /// Name of the object.
        4: string("name").required(),
    }
}

fn validate(address: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let name = text(&address["metadata"], "name");
    if !name.is_empty() {
        errors.faults(&root.field("metadata").field("name"), name, canonical_ip(name));
    }
    let spec = root.field("spec");
    let path = spec.field("parentRef");
    let Some(parent) = address["spec"].get("parentRef") else {
        errors.required(&path, "");
        return errors.into_vec();
    };
    for key in ["group", "resource", "name", "namespace"] {
        match (key, text(parent, key)) {
            ("resource" | "name", "") => errors.required(&path.field(key), ""),
            (_, "") => {}
            ("group", group) => errors.faults(&path.field(key), group, subdomain(group)),
            (_, value) => errors.faults(&path.field(key), value, path_segment(value)),
        }
    }
    errors.into_vec()
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (new, old) = (new["spec"].get("parentRef"), old["spec"].get("parentRef"));
    errors.immutable(&root.field("spec").field("parentRef"), new, old);
    errors.into_vec()
}

/// An address has one spelling only, or two objects could reserve it.
fn canonical_ip(text: &str) -> Faults {
    let fault = match text.parse::<IpAddr>() {
        Ok(ip) if ip != ip.to_canonical() => "must not be an IPv4-mapped IPv6 address".to_owned(),
        Ok(ip) if ip.to_string() != text => format!("must be in canonical form (\"{ip}\")"),
        Err(_) if without_leading_zeros(text).parse::<IpAddr>().is_ok() => {
            "must not have leading 0s".to_owned()
        }
        _ => return names::ip(text),
    };
    vec![fault]
}

/// Removes them from each octet of an IPv4 address, and from a prefix length.
pub(super) fn without_leading_zeros(text: &str) -> String {
    let parts = text.split_inclusive(['.', '/']).map(|mut part| {
        while let [b'0', b'0'..=b'9', ..] = part.as_bytes() {
            part = &part[1..];
        }
        part
    });
    parts.collect()
}

static COLUMNS: Columns = Columns {
    columns: &[Column::NAME, Column::text("ParentRef", "Object that holds the address.")],
    cells: |address, _| {
        let parent = &address["spec"]["parentRef"];
        let (group, resource) = (text(parent, "group"), text(parent, "resource"));
        let dot = if group.is_empty() { "" } else { "." };
        let resource = format!("{resource}{dot}{group}").to_lowercase();
        let mut parts = vec![resource.as_str(), text(parent, "namespace"), text(parent, "name")];
        parts.retain(|part| !part.is_empty());
        vec![name(address), parts.join("/").into()]
    },
};
