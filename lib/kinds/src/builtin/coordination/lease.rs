//! Leases: heartbeats and elected leaders.

use serde_json::Value;

use crate::builtin::shared::meta::OBJECT_META;
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::LEASES,
    kind: "Lease",
    singular: "lease",
    namespaced: true,
    fields: &LEASE,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::Edit,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { validate, ..Rules::DEFAULT };

tables! {
    /// A lock that expires unless it is renewed, used for leader election and node heartbeats.
    static LEASE = "Lease" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &LEASE_SPEC).or_empty(),
    }

    /// The holder and timing of a Lease.
    static LEASE_SPEC = "LeaseSpec" {
        /// Identity of the current holder.
        1: string("holderIdentity").pointer(),
        /// Seconds after renewTime at which others can take over the lease.
        2: int32("leaseDurationSeconds").pointer(),
        /// When the current holder acquired the lease.
        3: micro_time("acquireTime"),
        /// When the holder last renewed the lease.
        4: micro_time("renewTime"),
        /// Number of times that the holder has changed.
        5: int32("leaseTransitions").pointer(),
        /// For coordinated leader election, which skiff does not implement.
        6: text("strategy", "CoordinatedLeaseStrategy").pointer(),
        /// For coordinated leader election, which skiff does not implement.
        7: string("preferredHolder").pointer(),
    }
}

fn validate(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&object["spec"], root.field("spec"));
    if let Some(seconds) = number(spec, "leaseDurationSeconds").filter(|s| *s <= 0) {
        errors.invalid(&path.field("leaseDurationSeconds"), seconds, "must be greater than 0");
    }
    if let Some(transitions) = number(spec, "leaseTransitions").filter(|n| *n < 0) {
        let why = "must be greater than or equal to 0";
        errors.invalid(&path.field("leaseTransitions"), transitions, why);
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[Column::NAME, Column::text("Holder", "Current holder of the lease."), Column::AGE],
    cells: |o, now| vec![name(o), text(&o["spec"], "holderIdentity").into(), age(o, now)],
};
