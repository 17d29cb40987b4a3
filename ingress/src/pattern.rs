//! A path that is a regular expression, and what it costs. Pure.

use regex::bytes::{Captures, Regex, RegexBuilder};

/// Of a compiled expression. One that needs more is refused; none takes longer than its text.
pub const MAX_BYTES: usize = 256 << 10;
/// The library does not tell a size, only whether it is within a limit. These are tried in turn.
const SIZES_BYTES: [usize; 4] = [4 << 10, 16 << 10, 64 << 10, MAX_BYTES];
/// Before it is compiled, a text takes some hundred times its length.
const MAX_TEXT_BYTES: usize = 4096;
const MAX_GROUPS: usize = 32;

/// What a path must begin with, in any case.
#[derive(Debug)]
pub struct Pattern {
    regex: Regex,
    /// About the most that it takes in use: its size, and as much again for where each group was found.
    pub bytes: usize,
}

impl Pattern {
    pub fn new(path: &str) -> Result<Self, String> {
        if path.len() > MAX_TEXT_BYTES {
            return Err(format!("it is longer than {MAX_TEXT_BYTES} bytes"));
        }
        let mut builder = RegexBuilder::new(&format!("^(?:{path})"));
        // Of bytes, as nginx' are: a `\w` of all scripts takes fifty kilobytes.
        builder.case_insensitive(true).unicode(!path.is_ascii());
        for size in SIZES_BYTES {
            match builder.size_limit(size).dfa_size_limit(size).build() {
                // The whole counts as a group, too.
                Ok(regex) if regex.captures_len() > MAX_GROUPS + 1 => {
                    return Err(format!("it has more than {MAX_GROUPS} groups"));
                }
                Ok(regex) => return Ok(Self { bytes: size * regex.captures_len(), regex }),
                Err(regex::Error::CompiledTooBig(_)) => {}
                // The last line says what; those before it draw where.
                Err(error) => {
                    return Err(error.to_string().lines().last().unwrap_or_default().to_owned());
                }
            }
        }
        Err("it is too large".to_owned())
    }

    pub fn is_match(&self, path: &str) -> bool {
        self.regex.is_match(path.as_bytes())
    }

    pub fn captures<'p>(&self, path: &'p str) -> Option<Captures<'p>> {
        self.regex.captures(path.as_bytes())
    }
}

/// Whether a path is meant as an expression; one without special characters is an ordinary prefix.
pub fn is_pattern(path: &str) -> bool {
    path.contains(['\\', '^', '$', '*', '+', '?', '(', ')', '[', ']', '{', '}', '|'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_that_explodes_is_refused() {
        let refused = |path: &str| Pattern::new(path).expect_err("is refused");
        assert_eq!(refused("/(a{1000}){1000}"), "it is too large");
        assert_eq!(refused("/(a"), "error: unclosed group");
        assert_eq!(refused(&"(a)".repeat(100)), "it has more than 32 groups");
        assert_eq!(refused(&"[a]".repeat(2000)), "it is longer than 4096 bytes");
        assert!(!is_pattern("/plain/v1.0"));
    }

    /// An engine that goes back and tries again would need more steps here than there are atoms:
    /// the end of this test is the proof that none does.
    #[test]
    fn no_expression_takes_longer_than_its_text() {
        let long = format!("/{}!", "a".repeat(16 << 10));
        for path in ["/(a+)+$", "/(a|aa)+$", "/(a*)*b", "/(.*a){12}$", "/([a-z]+)*[0-9]"] {
            let pattern = Pattern::new(path).expect("is taken");
            assert!(!pattern.is_match(&long), "{path}");
            assert!(pattern.captures(&long).is_none(), "{path}");
        }
    }

    #[test]
    fn classes_are_small_unless_the_text_has_other_letters() {
        let of = |path| Pattern::new(path).expect("is taken");
        assert_eq!(of(r"/1999\w{4}").bytes, 4 << 10);
        assert!(of("/a/[^/]+$").is_match("/A/ü") && of("/[äö]$").is_match("/Ä"));
    }
}
