//! The JSONPath dialect of Kubernetes, for `-o jsonpath`, custom columns, `--sort-by`, `wait`,
//! `explain`, and the printer columns and selectable fields of CRDs.
//!
//! Results and errors are those of client-go, with these deliberate differences:
//!
//! - Object members are visited in key order. client-go's order is random.
//! - An empty list or slice contributes nothing. client-go also drops all results after it.
//! - `*` finds nothing in a string. client-go yields its bytes.
//! - `[?(@.list[3])]` does not match if the index fails. In client-go it matches.
//! - The body of an empty range is not evaluated. client-go evaluates it on nil, and may panic.
//! - Nesting and the work of one evaluation are limited.

mod eval;
mod parse;
#[cfg(test)]
mod tests;

use serde_json::Value;

use crate::gojson;
use eval::Evaluator;

/// Ranges, filters and brackets inside each other. Each level takes stack.
const MAX_NESTING: usize = 50;
/// Values that one evaluation may visit. Unions and `..` multiply them at every step.
const MAX_VISITS: usize = 32_000_000;
/// The same for [`Template::first`], which the API server runs on every object of a list.
const MAX_VISITS_PER_OBJECT: usize = 1_000_000;

/// Why a template cannot be parsed or evaluated, in kubectl's words.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Syntax(String),
    #[error("{0} is not found")]
    MissingKey(String),
    #[error("array index out of bounds: index {index}, length {length}")]
    OutOfBounds { index: i64, length: i64 },
    #[error("starting index {start} is greater than ending index {end}")]
    ReversedSlice { start: i64, end: i64 },
    #[error("{0} is not array or slice")]
    NotIndexable(&'static str),
    #[error("{0} is not array or slice and cannot be filtered")]
    NotFilterable(&'static str),
    #[error("can only compare one element at a time")]
    SeveralOperands,
    #[error("invalid type for comparison")]
    InvalidOperand,
    #[error("incompatible types for comparison")]
    IncompatibleOperands,
    #[error("ranges, filters or brackets are nested more than {MAX_NESTING} deep")]
    TooDeep,
    #[error("the expression visits too many values")]
    TooExpensive,
}

/// A parsed template: text with expressions in braces.
#[derive(Debug, Clone, PartialEq)]
pub struct Template {
    source: String,
    parts: Vec<Part>,
    /// True if a key that no input value has is an error.
    pub strict: bool,
}

#[derive(Debug, Clone, PartialEq)]
enum Part {
    Path(Vec<Step>),
    /// Without `{end}`, the body runs once more after the loop, as in client-go.
    Range {
        over: Vec<Step>,
        body: Vec<Part>,
        closed: bool,
    },
}

/// Maps the values found so far to the next ones.
#[derive(Debug, Clone, PartialEq)]
enum Step {
    Field(String),
    /// `.*`
    Wildcard,
    /// `..`
    Descend,
    Index(i64),
    Slice {
        start: Option<i64>,
        end: Option<i64>,
        stride: Option<i64>,
    },
    Union(Vec<Vec<Step>>),
    Exists(Vec<Step>),
    Compare {
        left: Vec<Step>,
        operator: String,
        right: Vec<Step>,
    },
    /// A string, yielded once.
    Text(Value),
    /// A number or boolean, yielded once per input value.
    Constant(Value),
    /// `range`, `end`, or a mistake that is reported when it is evaluated.
    Word(String),
}

impl Template {
    pub fn parse(text: &str) -> Result<Self, Error> {
        Ok(Self { source: text.to_owned(), parts: parse::template(text)?, strict: false })
    }

    /// Parses one path in the relaxed form of kubectl's flags: the braces and the leading dot are
    /// optional.
    pub fn path(text: &str) -> Result<Self, Error> {
        if text.is_empty() {
            return Self::parse("");
        }
        let bare = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or(text);
        if bare.is_empty() || bare.contains(['{', '}']) {
            let forms = "'name1.name2' or '.name1.name2' or '{name1.name2}' or '{.name1.name2}'";
            return Err(Error::Syntax(format!("unexpected path string, expected a {forms}")));
        }
        let bare = bare.strip_prefix('.').filter(|rest| !rest.is_empty()).unwrap_or(bare);
        Self::parse(&format!("{{.{bare}}}"))
    }

    /// Parses the `jsonPath` of a CRD, which is an expression without its braces.
    pub fn expression(text: &str) -> Result<Self, Error> {
        Self::parse(&format!("{{{text}}}"))
    }

    /// The template as it was parsed, braces included.
    pub fn source(&self) -> &str {
        &self.source
    }

    /// The field names, if the template is a single path of nothing but fields.
    pub fn fields(&self) -> Option<Vec<&str>> {
        let [Part::Path(steps)] = self.parts.as_slice() else { return None };
        let names = steps.iter().map(|step| match step {
            Step::Field(name) => Some(name.as_str()),
            _ => None,
        });
        names.collect()
    }

    /// One list of values for each text and expression, in output order.
    pub fn results<'a>(&'a self, root: &'a Value) -> Result<Vec<Vec<&'a Value>>, Error> {
        Evaluator::new(self.strict, MAX_VISITS).run(&self.parts, root)
    }

    /// All values of [`Self::results`].
    pub fn find<'a>(&'a self, root: &'a Value) -> Result<Vec<&'a Value>, Error> {
        Ok(self.results(root)?.concat())
    }

    /// The first value of the first expression. An error counts as no value, as in a Table.
    pub fn first<'a>(&'a self, root: &'a Value) -> Option<&'a Value> {
        let results = Evaluator::new(self.strict, MAX_VISITS_PER_OBJECT).run(&self.parts, root);
        results.ok()?.first()?.first().copied()
    }

    /// The output of `-o jsonpath`.
    pub fn render(&self, root: &Value) -> Result<String, Error> {
        let join = |values: Vec<&Value>| values.into_iter().map(text).collect::<Vec<_>>().join(" ");
        Ok(self.results(root)?.into_iter().map(join).collect())
    }
}

/// A result as text: strings and numbers as Go prints them, everything else as JSON.
pub fn text(value: &Value) -> String {
    match value {
        Value::String(_) | Value::Number(_) => gojson::shown(value),
        _ => gojson::text(value),
    }
}
