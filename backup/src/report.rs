//! The lines that a backup reports. A server reads them from the process that makes its backups.

use std::fmt;

const WARNING_PREFIX: &str = "Warning: ";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Line<'a> {
    Progress(&'a str),
    Warning(&'a str),
}

impl<'a> Line<'a> {
    pub fn parse(line: &'a str) -> Self {
        line.strip_prefix(WARNING_PREFIX).map_or(Self::Progress(line), Self::Warning)
    }
}

impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Progress(text) => f.write_str(text),
            Self::Warning(text) => write!(f, "{WARNING_PREFIX}{text}"),
        }
    }
}
