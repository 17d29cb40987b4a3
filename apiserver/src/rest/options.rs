//! Options of a request, from its query and, for deletes, its body. Pure.

use std::time::Duration;

use serde_json::Value;
use skiff_client::{
    DeleteOptions, FieldValidation, ListOptions, LogOptions, Propagation, VersionMatch,
    WatchOptions, WriteOptions,
};
use skiff_proto::selector::SelectorError;
use skiff_proto::{FieldSelector, Selector, Status};

use super::query::Query;
use crate::registry::options::{MAX_MANAGER_BYTES, forbidden, invalid, unsupported};

pub fn list(query: &Query) -> Result<ListOptions, Status> {
    let (labels, fields) = selectors(query)?;
    if query.has("sendInitialEvents") {
        let why = "sendInitialEvents is forbidden for list";
        return Err(forbidden("ListOptions", "sendInitialEvents", why));
    }
    query.number("timeoutSeconds")?;
    Ok(ListOptions {
        labels,
        fields,
        // As upstream: less than none is no limit.
        limit: query.number("limit")?.unwrap_or(0).max(0),
        continue_token: query.text("continue").into(),
        resource_version: query.text("resourceVersion").into(),
        resource_version_match: version_match(query)?,
    })
}

pub fn watch(query: &Query) -> Result<WatchOptions, Status> {
    let (labels, fields) = selectors(query)?;
    let seconds = query.number("timeoutSeconds")?.and_then(|seconds| u64::try_from(seconds).ok());
    Ok(WatchOptions {
        labels,
        fields,
        resource_version: query.text("resourceVersion").into(),
        resource_version_match: version_match(query)?,
        allow_bookmarks: query.flag("allowWatchBookmarks"),
        send_initial_events: query
            .has("sendInitialEvents")
            .then(|| query.flag("sendInitialEvents")),
        timeout: seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs),
    })
}

/// The `timeout` of a request. Zero and negative values mean none.
pub fn timeout(query: &Query) -> Result<Option<Duration>, Status> {
    let text = query.text("timeout");
    if text.is_empty() {
        return Ok(None);
    }
    let nanos = skiff_proto::go_duration::parse_nanos(text).ok_or_else(|| {
        Status::bad_request(format!(
            "invalid timeout specified in the request URL - time: invalid duration {text:?}"
        ))
    })?;
    Ok((nanos > 0).then(|| Duration::from_nanos(nanos.unsigned_abs())))
}

fn selectors(query: &Query) -> Result<(Selector, FieldSelector), Status> {
    let broken = |error: SelectorError| Status::bad_request(error.to_string());
    let labels = Selector::parse(query.text("labelSelector")).map_err(broken)?;
    Ok((labels, FieldSelector::parse(query.text("fieldSelector")).map_err(broken)?))
}

fn version_match(query: &Query) -> Result<VersionMatch, Status> {
    match query.text("resourceVersionMatch") {
        "" => Ok(VersionMatch::Unset),
        "Exact" => Ok(VersionMatch::Exact),
        "NotOlderThan" => Ok(VersionMatch::NotOlderThan),
        other => {
            let supported = &["Exact", "NotOlderThan", ""];
            Err(unsupported("ListOptions", "resourceVersionMatch", other, supported))
        }
    }
}

/// `kind` names the options in errors, such as `CreateOptions`.
pub fn write(kind: &str, query: &Query) -> Result<WriteOptions, Status> {
    let field_validation = match query.text("fieldValidation") {
        // As upstream when nobody says.
        "" | "Warn" => FieldValidation::Warn,
        "Strict" => FieldValidation::Strict,
        "Ignore" => FieldValidation::Ignore,
        other => {
            let supported = &["", "Ignore", "Strict", "Warn"];
            return Err(unsupported(kind, "fieldValidation", other, supported));
        }
    };
    Ok(WriteOptions {
        dry_run: dry_run(kind, query.all("dryRun"))?,
        field_validation,
        field_manager: query.text("fieldManager").into(),
    })
}

/// The name of a program as its user agent begins: `kubectl` of `kubectl/v1.33.0 (linux/amd64)`.
pub fn manager_of(user_agent: &str) -> String {
    let name = user_agent.split('/').next().unwrap_or_default();
    let mut manager = String::new();
    for c in name.chars().filter(|c| !c.is_control()) {
        if manager.len() + c.len_utf8() > MAX_MANAGER_BYTES {
            break;
        }
        manager.push(c);
    }
    if manager.is_empty() { "unknown".to_owned() } else { manager }
}

fn dry_run<'a>(kind: &str, mut values: impl Iterator<Item = &'a str>) -> Result<bool, Status> {
    match values.find(|value| !value.is_empty()) {
        None => Ok(false),
        Some("All") => Ok(true),
        Some(other) => {
            let why = format!("Unsupported value: [{other:?}]: supported values: \"All\"");
            Err(invalid(kind, "dryRun", "FieldValueNotSupported", why))
        }
    }
}

/// From the body, which is JSON, or from the query if there is none.
pub fn delete(query: &Query, body: &[u8]) -> Result<DeleteOptions, Status> {
    if body.iter().all(u8::is_ascii_whitespace) {
        let orphan = query.has("orphanDependents").then(|| query.flag("orphanDependents"));
        return Ok(DeleteOptions {
            grace_period_seconds: query.number("gracePeriodSeconds")?,
            propagation: propagation(query.text("propagationPolicy"), orphan)?,
            dry_run: dry_run("DeleteOptions", query.all("dryRun"))?,
            ..DeleteOptions::default()
        });
    }
    let options = skiff_kinds::eviction::decode_delete_options(body)?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let dry_runs = options["dryRun"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let policy = options["propagationPolicy"].as_str().unwrap_or_default();
    Ok(DeleteOptions {
        grace_period_seconds: options["gracePeriodSeconds"].as_i64(),
        propagation: propagation(policy, options["orphanDependents"].as_bool())?,
        uid: text(&options["preconditions"]["uid"]),
        resource_version: text(&options["preconditions"]["resourceVersion"]),
        dry_run: dry_run("DeleteOptions", dry_runs.chain(query.all("dryRun")))?,
    })
}

/// True if a deletion has `orphanDependents: false`. Only such a request gets 202 while its object
/// is terminating.
pub fn declines_orphans(query: &Query, body: &[u8]) -> bool {
    if body.iter().all(u8::is_ascii_whitespace) {
        return query.has("orphanDependents") && !query.flag("orphanDependents");
    }
    let options = skiff_kinds::eviction::decode_delete_options(body);
    options.is_ok_and(|options| options["orphanDependents"] == false)
}

fn propagation(policy: &str, orphan: Option<bool>) -> Result<Propagation, Status> {
    match (policy, orphan) {
        ("", None) => Ok(Propagation::Default),
        ("", Some(true)) | ("Orphan", None) => Ok(Propagation::Orphan),
        ("", Some(false)) | ("Background", None) => Ok(Propagation::Background),
        ("Foreground", None) => Ok(Propagation::Foreground),
        (_, Some(_)) => {
            let why = format!(
                "Invalid value: {policy:?}: orphanDependents and deletionPropagation cannot be both set"
            );
            Err(invalid("DeleteOptions", "propagationPolicy", "FieldValueInvalid", why))
        }
        (other, None) => {
            let supported = &["Foreground", "Background", "Orphan", "nil"];
            Err(unsupported("DeleteOptions", "propagationPolicy", other, supported))
        }
    }
}

pub fn logs(query: &Query) -> Result<LogOptions, Status> {
    Ok(LogOptions {
        container: query.text("container").into(),
        follow: query.flag("follow"),
        previous: query.flag("previous"),
        timestamps: query.flag("timestamps"),
        tail_lines: query.number("tailLines")?,
        since_seconds: query.number("sinceSeconds")?,
        since_time: query.text("sinceTime").into(),
        limit_bytes: query.number("limitBytes")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletes_are_told_by_body_or_query() {
        let body = br#"{"kind":"DeleteOptions","apiVersion":"v1","gracePeriodSeconds":5,"propagationPolicy":"Foreground","preconditions":{"uid":"u"}}"#;
        let told = delete(&Query::default(), body).expect("options");
        assert_eq!((told.grace_period_seconds, told.uid.as_str()), (Some(5), "u"));
        assert_eq!(told.propagation, Propagation::Foreground);
        let query = Query::parse(Some("gracePeriodSeconds=0&orphanDependents=true&dryRun=All"));
        let told = delete(&query, b"").expect("options");
        assert_eq!((told.grace_period_seconds, told.dry_run), (Some(0), true));
        assert_eq!(told.propagation, Propagation::Orphan);
        let of_apps = br#"{"kind":"DeleteOptions","apiVersion":"apps/v1","dryRun":["All"]}"#;
        assert!(delete(&Query::default(), of_apps).expect("options").dry_run);
        for body in [
            "[]",
            "{",
            "\"x\"",
            r#"{"propagationPolicy":"No"}"#,
            r#"{"dryRun":["x"]}"#,
            r#"{"dryRun":"All"}"#,
            r#"{"preconditions":{"resourceVersion":1}}"#,
            r#"{"orphanDependents":"true"}"#,
        ] {
            assert!(delete(&Query::default(), body.as_bytes()).is_err(), "{body}");
        }
    }

    #[test]
    fn writers_go_by_their_program() {
        assert_eq!(manager_of("kubectl/v1.33.0 (linux/amd64) kubernetes/1"), "kubectl");
        assert_eq!(manager_of("my operator"), "my operator");
        assert_eq!((manager_of(""), manager_of("/1")), ("unknown".into(), "unknown".into()));
        assert_eq!(manager_of(&"\u{1}ü".repeat(100)).len(), 128);
    }

    #[test]
    fn what_is_no_option_is_refused_in_upstreams_words() {
        let query = Query::parse(Some("resourceVersionMatch=Newer"));
        assert_eq!(
            list(&query).expect_err("refused").message,
            "ListOptions.meta.k8s.io \"\" is invalid: resourceVersionMatch: Unsupported value: \"Newer\": supported values: \"Exact\", \"NotOlderThan\", \"\""
        );
        assert_eq!(
            write("CreateOptions", &Query::parse(Some("dryRun=x"))).expect_err("refused").code,
            422
        );
    }
}
