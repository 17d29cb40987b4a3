//! Errors of compilation and evaluation. They display in kube-apiserver's words.

use std::fmt::Write;

/// Why an expression cannot be compiled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompileError {
    /// Syntax and type errors. Each is `ERROR: <input>:LINE:COLUMN: ...` with an excerpt.
    #[error("compilation failed: {0}")]
    Invalid(String),
    /// A constant that the expression needs is invalid, as in `int('x')`.
    #[error("program instantiation failed: {0}")]
    Instantiation(String),
    /// The result has none of the expected types.
    #[error("must evaluate to {expected} but got {found}")]
    ResultType { expected: String, found: String },
}

/// Why an evaluation has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    /// The expression failed, as with `no such key: spec`.
    #[error("{0}")]
    Failed(String),
    /// The arguments fit no signature of the function or operator.
    #[error("{0}")]
    NoOverload(String),
    /// The expression exceeded [`crate::EXPRESSION_COST_LIMIT`].
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// The [`crate::Budget`] is used up. The caller should evaluate nothing more.
    #[error(
        "validation failed due to running out of cost budget, no further validation rules will be run"
    )]
    OutOfBudget,
}

impl EvalError {
    /// True if the evaluation was stopped, which no other term of the expression can override.
    pub fn is_limit(&self) -> bool {
        matches!(self, Self::CostLimit | Self::OutOfBudget)
    }

    pub(crate) fn no_overload() -> Self {
        Self::NoOverload("no such overload".to_owned())
    }

    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self::Failed(message.into())
    }
}

pub(crate) type Result<T, E = EvalError> = std::result::Result<T, E>;

/// One syntax or type error, at a byte offset of the source.
#[derive(Debug)]
pub(crate) struct Issue {
    pub offset: usize,
    pub message: String,
}

impl Issue {
    pub fn new(offset: usize, message: impl Into<String>) -> Self {
        Self { offset, message: message.into() }
    }
}

/// Errors that one compilation reports.
pub(crate) const MAX_ISSUES: usize = 20;
/// A longer line of the source is not quoted.
const MAX_EXCERPT_BYTES: usize = 16_384;

impl CompileError {
    pub(crate) fn from_issues(source: &str, mut issues: Vec<Issue>) -> Self {
        issues.sort_by_key(|issue| issue.offset);
        let mut text = String::new();
        for Issue { offset, message } in issues {
            let before = source.get(..offset).unwrap_or(source);
            let start = before.rfind('\n').map_or(0, |newline| newline + 1);
            let (row, column) = (before.matches('\n').count() + 1, before[start..].chars().count());
            let separator = if text.is_empty() { "" } else { "\n" };
            let _ = write!(text, "{separator}ERROR: <input>:{row}:{}: {message}", column + 1);
            let line = source[start..].lines().next().unwrap_or_default().replace('\t', " ");
            if !line.is_empty() && line.len() <= MAX_EXCERPT_BYTES {
                let _ = write!(text, "\n | {line}\n | {}^", ".".repeat(column));
            }
        }
        Self::Invalid(text)
    }
}
