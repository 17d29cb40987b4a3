//! Checks calls and operators, and prepares their constant arguments.

use std::fmt::Display;
use std::sync::Arc;

use super::{Checker, Outcome, Typed};
use crate::EXPRESSION_COST_LIMIT;
use crate::ast::{Expr, ExprKind, Logic, Node};
use crate::context::Context;
use crate::error::{Issue, Result};
use crate::library::{self, Overload, interpolate, operators};
use crate::syntax::Regex;
use crate::types::Type;
use crate::value::{Entries, Key, Value};

/// The work that compiling the literal patterns of one expression may take.
const MAX_REGEX_WORK: usize = 2_000_000;
const CONVERSIONS: [&str; 10] =
    ["bool", "bytes", "double", "duration", "dyn", "int", "string", "timestamp", "type", "uint"];

impl<'c> Checker<'c> {
    pub(super) fn logic(&mut self, logic: Logic, terms: &'c [Expr<'c>]) -> Outcome {
        let mut nodes = Vec::new();
        for term in terms {
            nodes.push(self.condition(term));
        }
        (Node::Logic(logic, nodes.into()), Type::Bool)
    }

    pub(super) fn call(
        &mut self,
        offset: usize,
        name: &str,
        is_method: bool,
        args: &'c [Expr<'c>],
    ) -> Outcome {
        // In `sets.contains(a, b)`, the receiver is part of the function's name.
        if is_method && let ExprKind::Name(namespace) = args[0].kind {
            let qualified = format!("{namespace}.{name}");
            if !self.overloads(&qualified).is_empty() {
                return self.call(offset, &qualified, false, &args[1..]);
            }
        }
        let is_format = name == "format";
        self.state.format_depth += usize::from(is_format);
        let mut typed = Vec::new();
        for arg in args {
            typed.push(self.check(arg));
        }
        self.state.format_depth -= usize::from(is_format);
        if is_format {
            self.validate_format(offset, args);
        }
        self.resolve(offset, name, is_method, typed)
    }

    fn overloads(&self, name: &str) -> &'static [Overload] {
        let is_hidden = name.starts_with("jsonpatch.") && !self.env.has_patch_types;
        if is_hidden { &[] } else { library::overloads(name) }
    }

    /// Finds the overloads that accept the arguments.
    pub(super) fn resolve(
        &mut self,
        offset: usize,
        name: &str,
        is_method: bool,
        args: Vec<Typed>,
    ) -> Outcome {
        let declared = self.overloads(name);
        if declared.is_empty() {
            return self.undeclared(offset, name);
        }
        let types: Vec<Type> = args.iter().map(|arg| arg.type_.clone()).collect();
        let (mut overloads, mut result) = (Vec::new(), None::<Type>);
        for overload in declared {
            if overload.is_method == is_method
                && overload.parameters.len() == types.len()
                && let Some(type_) = self.state.types.apply(overload, &types)
            {
                let differs = result.is_some_and(|other| !other.is_exactly(&type_));
                result = Some(if differs { Type::Dyn } else { type_ });
                overloads.push(overload);
            }
        }
        match result {
            Some(result) => (self.plan(name, overloads, args), result),
            None => self.no_overload(offset, name, is_method, &types),
        }
    }

    pub(super) fn no_overload(
        &mut self,
        offset: usize,
        name: &str,
        is_method: bool,
        types: &[Type],
    ) -> Outcome {
        let mut names: Vec<String> =
            types.iter().map(|type_| format!("{:#}", self.state.types.finish(type_))).collect();
        let receiver = if is_method { names.remove(0) + "." } else { String::new() };
        let signature = format!("{receiver}({})", names.join(", "));
        self.report(
            offset,
            format!("found no matching overload for '{name}' applied to '{signature}'"),
        )
    }

    fn plan(
        &mut self,
        name: &str,
        mut overloads: Vec<&'static Overload>,
        args: Vec<Typed>,
    ) -> Node {
        // An invalid literal is reported with its position, but not one inside `dyn()`.
        let literal = args.last().filter(|arg| arg.type_ != Type::Dyn).map(|arg| arg.offset);
        let mut nodes: Vec<Node> = args.into_iter().map(|arg| arg.node).collect();
        let mut cx = Context::new(EXPRESSION_COST_LIMIT, None);
        match (name, nodes.as_mut_slice()) {
            ("matches" | "find" | "findAll", [_, Node::Constant(pattern), ..]) => {
                let is_validated = name == "matches" && overloads.iter().all(|one| one.is_method);
                self.compile_pattern(name, pattern, literal.filter(|_| is_validated));
            }
            ("_[_]" | "_[?_]", [_, Node::Constant(key)]) => {
                if let Err(error) = operators::check_key(key) {
                    self.invalid_argument(name, None, &error);
                }
            }
            ("@in", [_, Node::Constant(list @ Value::List(_))]) => {
                // kube-apiserver does not evaluate the left side of `in []`, so it cannot fail.
                if list.size() == 0 && overloads.len() == 1 {
                    return Node::Constant(false.into());
                }
                if let Ok(set) = to_set(&mut cx, list) {
                    *list = set;
                    overloads = library::overloads(name).iter().collect();
                }
            }
            (_, [Node::Constant(value)]) if CONVERSIONS.contains(&name) => {
                match library::call(&mut cx, &overloads, std::slice::from_ref(value)) {
                    Ok(converted) => return Node::Constant(converted),
                    Err(error) => {
                        let is_validated = matches!(name, "duration" | "timestamp");
                        self.invalid_argument(name, literal.filter(|_| is_validated), &error);
                    }
                }
            }
            _ => {}
        }
        // These evaluate their arguments only as needed.
        let lazy = match name {
            "_?_:_" => nodes.try_into().map(Node::Conditional),
            "or" | "orValue" => {
                nodes.try_into().map(|operands| Node::Fallback { operands, unwrap: name != "or" })
            }
            _ => Err(nodes),
        };
        lazy.unwrap_or_else(|nodes| Node::Call(overloads.into(), nodes.into()))
    }

    fn invalid_argument(&mut self, function: &str, offset: Option<usize>, error: &dyn Display) {
        match offset {
            Some(offset) => self
                .state
                .literal_issues
                .push(Issue::new(offset, format!("invalid {function} argument"))),
            None => _ = self.state.instantiation.get_or_insert(error.to_string()),
        }
    }

    fn compile_pattern(
        &mut self,
        function: &str,
        pattern: &mut Value<'static>,
        offset: Option<usize>,
    ) {
        let Ok(source) = pattern.as_str() else { return };
        self.state.regex_work = self.state.regex_work.saturating_add(Regex::compile_work(source));
        if self.state.regex_work > MAX_REGEX_WORK {
            self.state.instantiation = Some("the regular expressions are too large".into());
            return;
        }
        match Regex::new(source) {
            Ok(regex) => *pattern = Value::Regex(Arc::new(regex)),
            Err(error) => self.invalid_argument(function, offset, &error),
        }
    }

    /// Checks a literal format string against a literal list.
    fn validate_format(&mut self, offset: usize, args: &[Expr<'_>]) {
        if let [format, list] = args
            && let (ExprKind::Literal(format), ExprKind::List(items)) = (&format.kind, &list.kind)
            && let Ok(format) = format.as_str()
        {
            let issue = match interpolate::verbs(format, items.len()) {
                Ok(verbs) => verbs
                    .into_iter()
                    .zip(items)
                    .find_map(|(verb, item)| self.format_issue(verb, &item.value)),
                Err(error) => Some(Issue::new(offset, error.to_string())),
            };
            self.state.literal_issues.extend(issue);
        }
    }

    /// The first part of `argument` whose type `verb` cannot format.
    fn format_issue(&mut self, verb: char, argument: &Expr<'_>) -> Option<Issue> {
        let type_ = self.state.types.finish(self.state.format_types.get(&argument.offset)?);
        if let Err(error) = interpolate::check_type(verb, &type_) {
            return Some(Issue::new(argument.offset, error.to_string()));
        }
        let mut check = |part: &Expr<'_>| self.format_issue(verb, part);
        match &argument.kind {
            ExprKind::List(items) => items.iter().find_map(|item| check(&item.value)),
            ExprKind::Map(entries) => {
                entries.iter().find_map(|(key, item)| check(key).or_else(|| check(&item.value)))
            }
            _ => None,
        }
    }
}

/// A map whose keys are the items, if those are all scalars.
fn to_set(cx: &mut Context, list: &Value<'static>) -> Result<Value<'static>> {
    let mut entries = Entries::new();
    for item in list.as_list()?.to_vec(cx)? {
        entries.insert(Key::new(cx, item)?, Value::Null);
    }
    Value::map(entries, None)
}
