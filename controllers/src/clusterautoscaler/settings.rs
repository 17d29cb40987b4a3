//! What the cluster autoscaler is told; names and defaults are upstream's flags.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Nodes of one make, of which there can be more or fewer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    pub name: String,
    pub least: usize,
    pub most: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub groups: Vec<Group>,
    /// A node goes once it has not been needed for so long.
    pub unneeded_time: Duration,
    /// After nodes were added none goes for so long.
    pub delay_after_add: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        let ten_minutes = Duration::from_secs(600);
        Self { groups: Vec::new(), unneeded_time: ten_minutes, delay_after_add: ten_minutes }
    }
}

/// More nodes than any cluster has here.
const MOST: usize = 5000;

/// As upstream's `--nodes`: `1:5:workers`.
impl FromStr for Group {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.splitn(3, ':');
        let mut number = || parts.next().and_then(|number| number.parse::<usize>().ok());
        let bounds = (number(), number());
        let (Some(least), Some(most)) = bounds else {
            return Err("it must be MIN:MAX:NAME, such as 1:5:workers".to_owned());
        };
        let name = parts.next().unwrap_or_default();
        if name.is_empty() || !skiff_proto::names::label_value(name).is_empty() {
            return Err(format!("the name {name:?} must be a valid label value"));
        }
        if most == 0 || least > most || most > MOST {
            return Err(format!(
                "{least} to {most} nodes: MIN must not exceed MAX, and MAX must be from 1 to {MOST}"
            ));
        }
        Ok(Self { name: name.to_owned(), least, most })
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.least, self.most, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_read_as_upstreams_flag_and_faults_are_told() {
        let group = "0:3:workers".parse::<Group>().expect("reads");
        assert_eq!((group.least, group.most, group.to_string().as_str()), (0, 3, "0:3:workers"));
        for (text, why) in [
            ("3:workers", "MIN:MAX:NAME"),
            ("4:3:workers", "4 to 3 nodes"),
            ("0:0:workers", "0 to 0 nodes"),
            ("1:2:", "a valid label value"),
            ("1:2:a b", "a valid label value"),
            ("-1:2:a", "MIN:MAX:NAME"),
        ] {
            let told = text.parse::<Group>().expect_err(text);
            assert!(told.contains(why), "{text}: {told}");
        }
    }
}
