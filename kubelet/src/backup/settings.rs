//! What a pod's annotations request of a backup.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

const PREFIX: &str = "skiff.dev/backup-";
const HOOK_TIMEOUT: Duration = Duration::from_secs(30);
const FREEZE_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub pre_hook: Option<Hook>,
    pub post_hook: Option<Hook>,
    /// `None` is the pod's first container.
    pub container: Option<String>,
    /// How long the pod may stay frozen. `None` if it is not to be frozen.
    pub freeze: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    pub command: Vec<String>,
    pub timeout: Duration,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid annotation {PREFIX}{key}: {problem}")]
pub struct SettingsError {
    key: String,
    problem: &'static str,
}

impl Settings {
    pub fn parse(annotations: &BTreeMap<String, String>) -> Result<Self, SettingsError> {
        let (mut pre, mut post, mut container, mut freeze) = (None, None, None, false);
        let (mut timeout, mut freeze_timeout) = (HOOK_TIMEOUT, FREEZE_TIMEOUT);
        for (key, value) in annotations {
            let Some(key) = key.strip_prefix(PREFIX) else { continue };
            let invalid = |problem| SettingsError { key: key.to_owned(), problem };
            match key {
                "pre-hook" => pre = Some(command(value).map_err(invalid)?),
                "post-hook" => post = Some(command(value).map_err(invalid)?),
                "hook-container" => container = Some(value.clone()),
                "hook-timeout" => timeout = duration(value).map_err(invalid)?,
                "freeze" => {
                    freeze = value.parse().map_err(|_| invalid("expected true or false"))?
                }
                "freeze-timeout" => freeze_timeout = duration(value).map_err(invalid)?,
                _ => return Err(invalid("there is no such setting")),
            }
        }
        let hook = |command| Hook { command, timeout };
        let freeze = freeze.then_some(freeze_timeout);
        Ok(Self { pre_hook: pre.map(hook), post_hook: post.map(hook), container, freeze })
    }
}

fn command(text: &str) -> Result<Vec<String>, &'static str> {
    let command = serde_json::from_str::<Vec<String>>(text).ok().filter(|words| !words.is_empty());
    command.ok_or(r#"expected a JSON array, such as ["sh", "-c", "sync"]"#)
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let in_unit = |(suffix, seconds)| {
        let count = text.strip_suffix(suffix)?.parse::<u16>().ok().filter(|count| *count > 0)?;
        Some(Duration::from_secs(u64::from(count) * seconds))
    };
    let parsed = [('s', 1), ('m', 60), ('h', 3600)].into_iter().find_map(in_unit);
    parsed.ok_or("expected a whole number of seconds, minutes or hours, such as 30s, 5m or 1h")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(annotations: &[(&str, &str)]) -> Result<Settings, SettingsError> {
        let owned =
            annotations.iter().map(|(key, value)| (format!("{PREFIX}{key}"), (*value).into()));
        Settings::parse(&owned.collect())
    }

    #[test]
    fn annotations_are_read_strictly() {
        assert_eq!(parse(&[("freeze", "false")]), Ok(Settings::default()));
        let parsed =
            parse(&[("pre-hook", r#"["sync"]"#), ("hook-timeout", "2m"), ("freeze", "true")]);
        let hook = Hook { command: vec!["sync".into()], timeout: Duration::from_secs(120) };
        let expected =
            Settings { pre_hook: Some(hook), freeze: Some(FREEZE_TIMEOUT), ..Settings::default() };
        assert_eq!(parsed, Ok(expected));
        for invalid in [
            ("frezee", "true"),
            ("freeze", "yes"),
            ("post-hook", "sync"),
            ("pre-hook", "[]"),
            ("hook-timeout", "30"),
            ("freeze-timeout", "0s"),
        ] {
            assert!(parse(&[invalid]).is_err(), "{invalid:?}");
        }
    }
}
