//! Resolves names and overloads, checks types, and builds the tree that is evaluated.

mod calls;
mod infer;
mod literals;
mod macros;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::ast::{Expr, ExprKind, Node, Selection};
use crate::env::Env;
use crate::error::{CompileError, Issue, MAX_ISSUES};
use crate::escape::unescape;
use crate::library::{self, network};
use crate::program::{Checked, Program};
use crate::types::Type;
use crate::value::Value;
use infer::Inference;

/// How deeply an expression may nest together with the `variables` that it uses.
const MAX_EVALUATION_LEVELS: usize = 250;
const VARIABLES: &str = "variables";

pub(crate) fn check(env: &Env, source: &str, expr: &Expr<'_>) -> Result<Program, CompileError> {
    let mut checker = Checker { env, state: State::default(), locals: Vec::new() };
    let Typed { node: root, type_, .. } = checker.check(expr);
    let result_type = checker.state.types.finish(&type_);
    if checker.state.issues.is_empty() {
        checker.validate_literals();
    }
    let State { types, mut issues, instantiation, references, height, .. } = checker.state;
    if types.is_too_complex {
        issues = vec![Issue::new(0, "the types in the expression are too complex")];
    } else if height > MAX_EVALUATION_LEVELS {
        let limit = MAX_EVALUATION_LEVELS;
        issues = vec![Issue::new(0, format!("variables nest more than {limit} levels deep"))];
    }
    if !issues.is_empty() {
        return Err(CompileError::from_issues(source, issues));
    }
    if let Some(message) = instantiation {
        return Err(CompileError::Instantiation(message));
    }
    let height = height.max(expr.height);
    Ok(Program(Arc::new(Checked { source: source.into(), root, result_type, height, references })))
}

struct Checker<'c> {
    env: &'c Env,
    /// The variables of the enclosing macros.
    locals: Vec<(&'c str, Type)>,
    state: State,
}

#[derive(Default)]
struct State {
    types: Inference,
    issues: Vec<Issue>,
    /// Problems with literals, which are reported only if the types are right.
    literal_issues: Vec<Issue>,
    /// The items of each list or map literal, which must have one type.
    aggregates: Vec<Vec<(usize, Type)>>,
    /// The number of enclosing `format` calls, whose literals may mix types.
    format_depth: usize,
    /// The types of the expressions inside those calls, by offset.
    format_types: BTreeMap<usize, Type>,
    instantiation: Option<String>,
    regex_work: usize,
    references: BTreeMap<Arc<str>, BTreeSet<Box<str>>>,
    depth: usize,
    height: usize,
}

struct Typed {
    node: Node,
    type_: Type,
    offset: usize,
}

/// A node and its type.
type Outcome = (Node, Type);

const FAILED: Outcome = (Node::Constant(Value::Null), Type::Error);

impl<'c> Checker<'c> {
    // Each arm is a function of its own, which keeps the frames of the recursion small.
    fn check(&mut self, expr: &'c Expr<'c>) -> Typed {
        let offset = expr.offset;
        self.state.depth += 1;
        let (node, type_) = match &expr.kind {
            ExprKind::Literal(value) => literals::scalar(value),
            ExprKind::Name(name) => {
                self.name(name).unwrap_or_else(|| self.undeclared(offset, name))
            }
            ExprKind::Select(operand, field, selection) => {
                self.select(expr, operand, field, *selection)
            }
            ExprKind::Call { name, is_method, args } => self.call(offset, name, *is_method, args),
            ExprKind::Logic(logic, terms) => self.logic(*logic, terms),
            ExprKind::List(items) => self.list(items),
            ExprKind::Map(entries) => self.map(entries),
            ExprKind::Object(name, fields) => self.object(offset, name, fields),
            ExprKind::Macro(call, variables) => self.expand(offset, call, variables),
        };
        self.state.depth -= 1;
        if self.state.format_depth > 0 {
            self.state.format_types.insert(offset, type_.clone());
        }
        Typed { node, type_: self.state.types.resolve(&type_), offset }
    }

    fn report(&mut self, offset: usize, message: String) -> Outcome {
        if self.state.issues.len() < MAX_ISSUES {
            self.state.issues.push(Issue { offset, message });
        }
        FAILED
    }

    fn undeclared(&mut self, offset: usize, name: &str) -> Outcome {
        self.report(offset, format!("undeclared reference to '{name}' (in container '')"))
    }

    fn mismatch(&mut self, offset: usize, expected: &Type, found: &Type) {
        self.report(offset, format!("expected type '{expected:#}' but found '{found:#}'"));
    }

    fn condition(&mut self, expr: &'c Expr<'c>) -> Node {
        let Typed { node, type_, offset } = self.check(expr);
        if !self.state.types.unify(&type_, &Type::Bool) {
            self.mismatch(offset, &Type::Bool, &type_);
        }
        node
    }

    fn is_local(&self, name: &str) -> bool {
        self.locals.iter().any(|(local, _)| *local == name)
    }

    /// A variable or a type.
    fn name(&mut self, name: &str) -> Option<Outcome> {
        if let Some(index) = self.locals.iter().rposition(|(local, _)| *local == name) {
            return Some((Node::Local(index), self.locals[index].1.clone()));
        }
        if let Some((name, type_)) = self.env.variables.get_key_value(name) {
            self.state.references.entry(name.clone()).or_default();
            return Some((Node::Variable(name.clone()), type_.clone()));
        }
        let type_ = match name {
            "list" => Type::list(Type::Dyn),
            "map" => Type::Map(Type::Dyn.into(), Type::Dyn.into()),
            "optional_type" => Type::optional(Type::Dyn),
            "type" => Type::Meta(Type::Dyn.into()),
            network::IP => Type::Opaque(network::IP),
            network::CIDR => Type::Opaque(network::CIDR),
            _ => library::SCALARS.into_iter().find(|scalar| scalar.name() == name)?,
        };
        Some((Node::Constant(Value::Type(name.into())), Type::Meta(type_.into())))
    }

    fn select(
        &mut self,
        whole: &Expr<'_>,
        operand: &'c Expr<'c>,
        field: &str,
        selection: Selection,
    ) -> Outcome {
        if let Some(found) = self.qualified(whole, operand, field, selection) {
            return found;
        }
        let operand = self.check(operand);
        self.field(whole.offset, operand, field, selection)
    }

    /// A selection that is a name of its own, such as `authorizer.requestResource`.
    fn qualified(
        &mut self,
        whole: &Expr<'_>,
        operand: &Expr<'_>,
        field: &str,
        selection: Selection,
    ) -> Option<Outcome> {
        let is_variables = matches!(operand.kind, ExprKind::Name(VARIABLES));
        let env = self.env;
        let Some(definitions) = env.definitions.as_ref().filter(|_| is_variables) else {
            // No such name has more than three parts.
            return self.name(&Some(whole).filter(|whole| whole.height <= 3)?.qualified_name()?);
        };
        if self.is_local(VARIABLES) {
            return None;
        }
        let Some(definition) = definitions.get(field) else {
            return Some(self.report(whole.offset, format!("undefined field '{field}'")));
        };
        let mut type_ = Type::Dyn;
        if let Ok(Program(program)) = &definition.program {
            type_ = literals::definition_type(&program.result_type);
            self.state.height = self.state.height.max(self.state.depth + 1 + program.height);
            for variable in program.references.keys() {
                self.state.references.entry(variable.clone()).or_default();
            }
        }
        let node = Node::Definition(definition.clone());
        Some(match selection {
            Selection::Value => (node, type_),
            Selection::Presence => (Node::Constant(true.into()), Type::Bool),
            Selection::Optional => {
                let operand = Typed { node, type_, offset: whole.offset };
                self.resolve(whole.offset, "optional.of", false, vec![operand])
            }
        })
    }

    fn field(
        &mut self,
        offset: usize,
        operand: Typed,
        field: &str,
        selection: Selection,
    ) -> Outcome {
        let (container, is_optional) = match &operand.type_ {
            Type::Optional(inner) => (&**inner, true),
            other => (other, selection == Selection::Optional),
        };
        let type_ = match container {
            Type::Map(_, values) => Type::clone(values),
            Type::Object(object) => match &object.fields {
                Some(fields) => match unescape(field).and_then(|name| fields.get(&*name)) {
                    Some(type_) => type_.clone(),
                    None => self.report(offset, format!("undefined field '{field}'")).1,
                },
                None => Type::Dyn,
            },
            Type::Dyn | Type::Error | Type::Param(_) => {
                self.state.types.unify(&Type::Dyn, container);
                Type::Dyn
            }
            other => {
                self.report(offset, format!("type '{other:#}' does not support field selection"));
                Type::Dyn
            }
        };
        if let Node::Variable(name) = &operand.node {
            self.state.references.entry(name.clone()).or_default().insert(field.into());
        }
        let type_ = match selection {
            Selection::Presence => Type::Bool,
            _ if is_optional => Type::optional(type_),
            _ => type_,
        };
        (Node::Select(Box::new(operand.node), field.into(), selection), type_)
    }
}
