//! Quoted words, and the flags and variables that select a target.

use std::path::Path;

/// One word for a POSIX shell, without control characters that a terminal would act on.
pub fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:@,+=".contains(c);
    // zsh expands a leading equals sign.
    if !word.is_empty() && !word.starts_with('=') && word.chars().all(is_plain) {
        return word.to_owned();
    }
    let mut quoted = String::from("'");
    for c in word.chars() {
        match c {
            '\'' => quoted.push_str(r"'\''"),
            _ if c.is_control() => {
                quoted.push_str("'$'");
                quoted.extend(c.to_string().bytes().map(|byte| format!("\\{byte:03o}")));
                quoted.push_str("''");
            }
            _ => quoted.push(c),
        }
    }
    quoted + "'"
}

/// Flags and environment variables, already quoted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Flags {
    pub(crate) variables: Vec<String>,
    pub(crate) words: Vec<String>,
}

impl Flags {
    /// Adds a flag with a value, unless that is `None`.
    #[must_use]
    pub fn value(mut self, name: &'static str, value: Option<impl AsRef<str>>) -> Self {
        if let Some(value) = value {
            let value = value.as_ref();
            // As a word of its own, such a value would be read as the next flag.
            let separator = if value.starts_with('-') { '=' } else { ' ' };
            self.words.push(format!("{name}{separator}{}", quote(value)));
        }
        self
    }

    /// Adds an absolute path, because the command may run in another directory.
    #[must_use]
    pub fn path(self, name: &'static str, path: Option<impl AsRef<Path>>) -> Self {
        let absolute = |path: &Path| {
            let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
            path.to_string_lossy().into_owned()
        };
        self.value(name, path.map(|path| absolute(path.as_ref())))
    }

    /// Adds a flag without a value, if `is_set`.
    #[must_use]
    pub fn switch(mut self, name: &'static str, is_set: bool) -> Self {
        if is_set {
            self.words.push(name.to_owned());
        }
        self
    }

    /// Adds a flag whose value must not be printed, if `is_set`. The shell takes the value from
    /// `variable`, and does not run the command if that is not set.
    #[must_use]
    pub fn secret(mut self, name: &'static str, variable: &'static str, is_set: bool) -> Self {
        if is_set {
            self.words.push(format!("{name}=\"${{{variable}:?}}\""));
        }
        self
    }

    /// Sets an environment variable for the command, unless `value` is `None`.
    #[must_use]
    pub fn variable(mut self, name: &'static str, value: Option<impl AsRef<str>>) -> Self {
        self.variables.extend(value.map(|value| format!("{name}={}", quote(value.as_ref()))));
        self
    }

    /// These flags, followed by `other`.
    #[must_use]
    pub fn and(mut self, other: &Self) -> Self {
        self.variables.extend_from_slice(&other.variables);
        self.words.extend_from_slice(&other.words);
        self
    }
}
