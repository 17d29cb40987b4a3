//! Merges flags with a configuration file, and collects their errors.

use std::str::FromStr;
use std::time::Duration;

use skiff_proto::go_duration::GoDuration;

/// What the flags say, and where they say nothing, the file.
pub trait Over {
    fn over(self, file: Self) -> Self;
}

impl<T> Over for Option<T> {
    fn over(self, file: Self) -> Self {
        self.or(file)
    }
}

impl<T> Over for Vec<T> {
    fn over(self, file: Self) -> Self {
        if self.is_empty() { file } else { self }
    }
}

impl<K, V> Over for std::collections::BTreeMap<K, V> {
    fn over(self, file: Self) -> Self {
        if self.is_empty() { file } else { self }
    }
}

impl Over for bool {
    fn over(self, file: Self) -> Self {
        self || file
    }
}

/// A flag that takes a list may stand several times: all that it says, with commas between. None: it is not given.
pub fn joined(values: &[String]) -> Option<String> {
    (!values.is_empty()).then(|| values.join(","))
}

/// `Over` for flags in a structure, field by field.
#[macro_export]
macro_rules! over {
    ($flags:ident: $($field:ident)+) => {
        impl $crate::flags::Over for $flags {
            fn over(self, file: Self) -> Self {
                Self { $($field: $crate::flags::Over::over(self.$field, file.$field)),+ }
            }
        }
    };
}
pub use over;

/// Everything that is wrong, told together.
#[derive(Default)]
pub struct Faults(pub Vec<String>);

impl Faults {
    pub fn add(&mut self, flag: &str, value: impl std::fmt::Display, why: &str) {
        self.0.push(skiff_kit::redact::urls(&format!("--{flag} {value} {why}")));
    }

    pub fn parse<T: FromStr>(&mut self, flag: &str, text: Option<String>, default: T) -> T
    where
        T::Err: std::fmt::Display,
    {
        let Some(text) = text else { return default };
        self.read(flag, &text).unwrap_or(default)
    }

    pub fn read<T: FromStr>(&mut self, flag: &str, text: &str) -> Option<T>
    where
        T::Err: std::fmt::Display,
    {
        let read = text.trim().parse();
        read.map_err(|error| self.add(flag, text, &format!("is invalid: {error}"))).ok()
    }

    pub fn time(&mut self, flag: &str, text: &Option<String>, default: Duration) -> Duration {
        let Some(text) = text else { return default };
        let read = self.read::<GoDuration>(flag, text).map(GoDuration::positive);
        if read == Some(None) {
            self.add(flag, text, "must not be negative");
        }
        read.flatten().unwrap_or(default)
    }

    pub fn range(&mut self, text: &str) -> (u16, u16) {
        let parsed =
            text.split_once('-').and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
        match parsed {
            Some((first, last)) if first > 0 && first <= last => (first, last),
            _ => {
                self.add(
                    "service-node-port-range",
                    text,
                    "is not a port range such as 30000-32767",
                );
                (30000, 32767)
            }
        }
    }

    pub fn finish(self) -> anyhow::Result<()> {
        match self.0.len() {
            0 => Ok(()),
            _ => anyhow::bail!("invalid configuration:\n  {}", self.0.join("\n  ")),
        }
    }
}
