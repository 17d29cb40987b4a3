//! Options that do not go together, or do not exist, in upstream's words.

use skiff_client::{ListOptions, VersionMatch, WatchOptions, WriteOptions};
use skiff_proto::Status;
use skiff_proto::status::{Cause, Details, reason};

/// Of a field manager's name.
pub const MAX_MANAGER_BYTES: usize = 128;

pub fn check_list(options: &ListOptions) -> Result<(), Status> {
    let refused = |why| Err(forbidden("ListOptions", "resourceVersionMatch", why));
    match (options.resource_version_match, options.resource_version.as_str()) {
        (VersionMatch::Unset, _) => Ok(()),
        (_, "") => refused("resourceVersionMatch is forbidden unless resourceVersion is provided"),
        _ if !options.continue_token.is_empty() => {
            refused("resourceVersionMatch is forbidden when continue is provided")
        }
        (VersionMatch::Exact, "0") => {
            refused("resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"")
        }
        _ => Ok(()),
    }
}

pub fn check_watch(options: &WatchOptions) -> Result<(), Status> {
    let why = match (options.send_initial_events, options.resource_version_match) {
        (Some(_), VersionMatch::NotOlderThan) | (None, VersionMatch::Unset) => return Ok(()),
        (Some(_), _) => "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
        (None, _) => {
            "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided"
        }
    };
    Err(forbidden("ListOptions", "resourceVersionMatch", why))
}

pub fn check_write(options: &WriteOptions) -> Result<(), Status> {
    let manager = &options.field_manager;
    let refused = |cause, why| Err(invalid("PatchOptions", "fieldManager", cause, why));
    if manager.len() > MAX_MANAGER_BYTES {
        let why = format!("Too long: may not be more than {MAX_MANAGER_BYTES} bytes");
        return refused("FieldValueTooLong", why);
    }
    match manager.char_indices().find(|(_, c)| c.is_control()) {
        None => Ok(()),
        Some((at, c)) => {
            let code = u32::from(c);
            let why = format!(
                "Invalid value: {manager:?}: invalid character U+{code:04X} (at position {at})"
            );
            refused("FieldValueInvalid", why)
        }
    }
}

/// Who applies must say who it is: its fields are told apart by that.
pub fn check_apply(options: &WriteOptions) -> Result<(), Status> {
    if options.field_manager.is_empty() {
        let why = "Required value: is required for apply patch".to_owned();
        return Err(invalid("PatchOptions", "fieldManager", "FieldValueRequired", why));
    }
    check_write(options)
}

pub fn unsupported(kind: &str, field: &str, value: &str, supported: &[&str]) -> Status {
    let supported: Vec<String> = supported.iter().map(|text| format!("{text:?}")).collect();
    let why = format!("Unsupported value: {value:?}: supported values: {}", supported.join(", "));
    invalid(kind, field, "FieldValueNotSupported", why)
}

pub fn forbidden(kind: &str, field: &str, why: &str) -> Status {
    invalid(kind, field, "FieldValueForbidden", format!("Forbidden: {why}"))
}

pub fn invalid(kind: &str, field: &str, cause: &str, why: String) -> Status {
    let message = format!("{kind}.meta.k8s.io \"\" is invalid: {field}: {why}");
    let cause = Cause { reason: cause.into(), message: why, field: field.into() };
    let (group, kind) = ("meta.k8s.io".into(), kind.into());
    let details = Details { group, kind, causes: vec![cause], ..Details::default() };
    Status { details: Some(Box::new(details)), ..Status::new(reason::INVALID, message) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_does_not_go_together() {
        let list = |version: &str, resource_version_match| {
            let resource_version = version.into();
            let options =
                ListOptions { resource_version, resource_version_match, ..ListOptions::default() };
            check_list(&options).is_ok()
        };
        assert!(list("5", VersionMatch::Exact) && list("0", VersionMatch::NotOlderThan));
        assert!(!list("0", VersionMatch::Exact) && !list("", VersionMatch::NotOlderThan));
        let watch = |send_initial_events, resource_version_match| {
            let options = WatchOptions {
                send_initial_events,
                resource_version_match,
                ..WatchOptions::default()
            };
            check_watch(&options).map_err(|status| status.message)
        };
        assert_eq!(watch(Some(true), VersionMatch::NotOlderThan), Ok(()));
        assert_eq!(
            watch(Some(false), VersionMatch::Unset).expect_err("refused"),
            "ListOptions.meta.k8s.io \"\" is invalid: resourceVersionMatch: Forbidden: sendInitialEvents requires setting resourceVersionMatch to NotOlderThan"
        );
        assert!(watch(None, VersionMatch::Exact).is_err());
    }
}
