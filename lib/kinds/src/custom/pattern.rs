//! `pattern`: regular expressions as Go reads them, matched in time linear in the text.

use std::hash::{Hash, Hasher};
use std::sync::OnceLock;

use skiff_cel::syntax::Regex;

/// An expression, compiled when it is first asked: most definitions of a cluster have objects
/// of a few versions only, and a compiled expression is many times its text.
#[derive(Debug)]
pub struct Pattern {
    text: Box<str>,
    compiled: OnceLock<Option<Box<Regex>>>,
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Pattern {}

impl Hash for Pattern {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

impl Pattern {
    pub fn new(text: &str) -> Self {
        Self { text: text.into(), compiled: OnceLock::new() }
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// Whether the expression matches somewhere in `text`. One that is broken matches nothing;
    /// `check` has refused it before.
    pub fn matches(&self, text: &str) -> bool {
        let compiled = self.compiled.get_or_init(|| Regex::new(&self.text).ok().map(Box::new));
        compiled.as_ref().is_some_and(|regex| regex.is_match(text))
    }

    /// Why `text` is no regular expression.
    pub fn check(text: &str) -> Result<(), String> {
        Regex::new(text).map(drop).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_as_go_does() {
        for (pattern, text, expected) in [
            ("^a+$", "aaa", true),
            ("a", "xay", true),
            (r"^\d+$", "12", true),
            (r"^\d+$", "١٢", false),
            (r"^[\d-]+$", "1-2", true),
            (r"^[\w.]+$", "a.b_c", true),
            (r"^\W$", "-", true),
            (r"^[^\s]+$", "a b", false),
            ("^a{2,3}$", "aaa", true),
            ("^a{,3}$", "a{,3}", true),
            ("^{x}$", "{x}", true),
            ("^[[]$", "[", true),
            ("^[]a]+$", "]a", true),
            ("^[a&&b]+$", "&&", true),
            ("^[+--]+$", "+,-", true),
            ("^[a-]+$", "a-", true),
            ("^[--/]+$", "-./", true),
            (r"^\Qa.b\E$", "a.b", true),
            (r"^\Qa.b\E$", "axb", false),
            (r"^\101$", "A", true),
            (r"^\x{41}\x42$", "AB", true),
            (r"^\pL\p{Greek}$", "aα", true),
            ("^[[:alpha:]_]+$", "a_", true),
            (r"\bfoo\b", "a foo b", true),
            ("^.$", "\n", false),
            ("(?i)^ABC$", "abc", true),
            ("^(?P<name>x)$", "x", true),
            (r"^\/\-\<$", "/-<", true),
        ] {
            Pattern::check(pattern).unwrap_or_else(|why| panic!("{pattern}: {why}"));
            assert_eq!(Pattern::new(pattern).matches(text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn refuses_what_go_refuses() {
        for (pattern, expected) in [
            ("a(b", "unclosed group"),
            ("[a", "missing closing ]"),
            (r"\y", "invalid escape sequence: `\\y`"),
            (r"(a)\1", "invalid escape sequence: `\\1`"),
            ("a\\", "trailing backslash at end of expression: ``"),
            ("(?=a)", "look-around, including look-ahead and look-behind, is not supported"),
            (&format!("({}){{1000}}", r"\pL".repeat(100)), "expression too large"),
        ] {
            let why = format!("error parsing regexp: {expected}");
            assert_eq!(Pattern::check(pattern), Err(why));
        }
    }

    #[test]
    fn an_expression_that_backtracks_elsewhere_takes_linear_time() {
        let text = "a".repeat(100_000) + "!";
        assert!(!Pattern::new("^(a+)+$").matches(&text));
    }
}
