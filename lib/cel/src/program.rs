//! A compiled expression, and what it is evaluated with.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value as Json;

use crate::ast::Node;
use crate::authorizer::Authorizer;
use crate::context::Context;
use crate::error::{CompileError, EvalError, Result};
use crate::estimate::{self, Step};
use crate::eval::Evaluator;
use crate::library::authz;
use crate::types::Type;
use crate::value::{Value, from_json, to_json};
use crate::{EXPRESSION_COST_LIMIT, RUNTIME_BUDGET};

/// A compiled expression. It is `Send + Sync`, and cloning is cheap.
#[derive(Debug, Clone)]
pub struct Program(pub(crate) Arc<Checked>);

#[derive(Debug)]
pub(crate) struct Checked {
    pub source: Box<str>,
    pub root: Node,
    pub result_type: Type,
    /// How deeply evaluation nests, including that of `variables.NAME`.
    pub height: usize,
    /// Each variable that is used, with the fields that are selected from it.
    pub references: BTreeMap<Arc<str>, BTreeSet<Box<str>>>,
}

/// A field of `variables`.
#[derive(Debug)]
pub(crate) struct Definition {
    pub name: Box<str>,
    pub program: Result<Program, CompileError>,
}

impl Program {
    /// Evaluates the expression, charges its cost to `budget`, and converts the result to JSON.
    ///
    /// An absent optional becomes null. `Object{...}` becomes a JSON object, after a check that
    /// nested type names match their fields. `JSONPatch{...}` becomes an RFC 6902 operation.
    pub fn eval(&self, bindings: &mut Bindings<'_>, budget: &mut Budget) -> Result<Json> {
        self.run(bindings, budget, |cx, value| to_json(cx, &value, None))
    }

    /// Evaluates the expression with a cost limit of its own, which also applies to `finish`.
    pub(crate) fn run<'a, T>(
        &self,
        bindings: &mut Bindings<'a>,
        budget: &mut Budget,
        finish: fn(&mut Context, Value<'a>) -> Result<T>,
    ) -> Result<T> {
        let cx = Context::new(EXPRESSION_COST_LIMIT.min(budget.remaining), bindings.authorizer);
        let mut evaluator = Evaluator { cx, bindings, budget, locals: Vec::new() };
        let result =
            evaluator.eval(&self.0.root).and_then(|value| finish(&mut evaluator.cx, value));
        let left = evaluator.budget.remaining.checked_sub(evaluator.cx.spent());
        budget.remaining = left.unwrap_or(0);
        if left.is_some() { result } else { Err(EvalError::OutOfBudget) }
    }

    pub fn source(&self) -> &str {
        &self.0.source
    }

    pub fn result_type(&self) -> &Type {
        &self.0.result_type
    }

    /// Whether the expression refers to the variable, itself or through `variables.NAME`.
    pub fn uses(&self, variable: &str) -> bool {
        self.0.references.contains_key(variable)
    }

    /// Whether the expression contains `variable.field`, `variable.?field` or
    /// `has(variable.field)`.
    pub fn selects(&self, variable: &str, field: &str) -> bool {
        self.0.references.get(variable).is_some_and(|fields| fields.contains(field))
    }

    /// The highest cost of one evaluation. `max_size` gives the greatest length of the string,
    /// list or map at a path below a variable, or 0 if that is not known.
    ///
    /// The estimate is meant to be at most kube-apiserver's, so it is not an upper bound.
    pub fn estimate_cost(&self, max_size: &dyn Fn(&[Step]) -> u64) -> u64 {
        estimate::estimate(&self.0.root, max_size)
    }
}

/// The values of variables. It also caches `variables.NAME`, so use it with the programs of one
/// [`crate::Env`] only. It is not `Send`.
#[derive(Default)]
pub struct Bindings<'a> {
    variables: Vec<(&'a str, Binding<'a>)>,
    authorizer: Option<&'a dyn Authorizer>,
    pub(crate) definitions: BTreeMap<Box<str>, Result<Value<'a>>>,
}

#[derive(Clone, Copy)]
enum Binding<'a> {
    Plain(&'a Json, &'a Type),
    Optional(Option<&'a Json>, &'a Type),
    Built(&'a Value<'a>),
}

impl<'a> Bindings<'a> {
    pub fn new() -> Self {
        Self::default()
    }

    /// Binds a variable to plain JSON. Use `&serde_json::Value::Null` for null.
    #[must_use]
    pub fn bind(self, name: &'a str, value: &'a Json) -> Self {
        self.bind_typed(name, value, &Type::Dyn)
    }

    /// Binds a variable to JSON that is read by its type: formats, escaped names and list kinds.
    #[must_use]
    pub fn bind_typed(mut self, name: &'a str, value: &'a Json, type_: &'a Type) -> Self {
        self.variables.push((name, Binding::Plain(value, type_)));
        self
    }

    /// Like [`Bindings::bind_typed`], for a variable that is an optional of `type_`.
    #[must_use]
    pub fn bind_optional(
        mut self,
        name: &'a str,
        value: Option<&'a Json>,
        type_: &'a Type,
    ) -> Self {
        self.variables.push((name, Binding::Optional(value, type_)));
        self
    }

    pub(crate) fn bind_value(mut self, name: &'a str, value: &'a Value<'a>) -> Self {
        self.variables.push((name, Binding::Built(value)));
        self
    }

    /// Binds `authorizer` and `authorizer.requestResource`.
    #[must_use]
    pub fn authorizer(mut self, authorizer: &'a dyn Authorizer) -> Self {
        self.authorizer = Some(authorizer);
        self
    }

    pub(crate) fn get(&self, cx: &mut Context, name: &str) -> Result<Value<'a>> {
        match self.variables.iter().rfind(|(bound, _)| *bound == name).map(|(_, value)| *value) {
            Some(Binding::Plain(json, type_)) => from_json(cx, json, type_),
            Some(Binding::Built(value)) => Ok(value.clone()),
            Some(Binding::Optional(json, type_)) => {
                Value::optional(json.map(|json| from_json(cx, json, type_)).transpose()?)
            }
            None => self
                .authorizer
                .and_then(|authorizer| authz::variable(authorizer, name))
                .ok_or_else(|| EvalError::new(format!("no such attribute(s): {name}"))),
        }
    }
}

/// The cost that several evaluations share.
#[derive(Debug, Clone)]
pub struct Budget {
    remaining: u64,
}

impl Budget {
    pub fn new(cost: u64) -> Self {
        Self { remaining: cost }
    }

    pub fn remaining(&self) -> u64 {
        self.remaining
    }
}

/// [`RUNTIME_BUDGET`].
impl Default for Budget {
    fn default() -> Self {
        Self::new(RUNTIME_BUDGET)
    }
}
