//! Estimates the highest cost of an expression from the sizes that a schema allows.
//!
//! kube-apiserver takes a size that it cannot derive as unlimited. Here it counts as zero, so that
//! no CRD is rejected that kube-apiserver accepts. The limits at run time apply either way.

use crate::ast::{Macro, MacroKind, Node, Selection};
use crate::escape::unescape;
use crate::eval::{LIST_COST, MAP_COST};
use crate::library::Overload;
use crate::value::Value;

/// A step of a path below a variable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// A property, by its name in JSON.
    Field(String),
    /// Any item of a list.
    Item,
    /// Any value of a map.
    Value,
}

#[derive(Clone, Default)]
struct Estimate {
    cost: u64,
    size: u64,
    path: Option<Vec<Step>>,
}

pub(crate) fn estimate(root: &Node, max_size: &dyn Fn(&[Step]) -> u64) -> u64 {
    Estimator { max_size, locals: Vec::new() }.visit(root).cost
}

struct Estimator<'e> {
    max_size: &'e dyn Fn(&[Step]) -> u64,
    locals: Vec<Estimate>,
}

fn unknown(cost: u64) -> Estimate {
    Estimate { cost, ..Estimate::default() }
}

impl Estimator<'_> {
    fn visit(&mut self, node: &Node) -> Estimate {
        match node {
            Node::Constant(value) => constant(value),
            Node::Variable(_) => {
                Estimate { cost: 1, size: (self.max_size)(&[]), path: Some(Vec::new()) }
            }
            Node::Local(index) => Estimate { cost: 1, ..self.locals[*index].clone() },
            Node::Definition(_) => unknown(2),
            Node::Select(operand, _, Selection::Presence) => unknown(self.visit(operand).cost),
            Node::Select(operand, field, _) => {
                let operand = self.visit(operand);
                let step = Step::Field(unescape(field).unwrap_or_default().into_owned());
                Estimate {
                    cost: operand.cost.saturating_add(operand.path.is_some().into()),
                    ..self.below(&operand, step)
                }
            }
            Node::Call(overloads, args) => self.call(overloads, args),
            Node::Logic(_, terms) => unknown(self.sum(0, &mut terms.iter())),
            Node::Fallback { operands, .. } => unknown(self.sum(1, &mut operands.iter())),
            Node::Conditional(parts) => self.conditional(parts),
            Node::List(items) => {
                let cost = self.sum(LIST_COST, &mut items.iter().map(|item| &item.value));
                Estimate { cost, size: items.len() as u64, path: None }
            }
            Node::Map(_, entries) => {
                let mut parts = entries.iter().flat_map(|(key, item)| [key, &item.value]);
                unknown(self.sum(MAP_COST, &mut parts))
            }
            Node::Macro(call) => self.expand(call),
        }
    }

    fn sum(&mut self, mut cost: u64, nodes: &mut dyn Iterator<Item = &Node>) -> u64 {
        for node in nodes {
            cost = cost.saturating_add(self.visit(node).cost);
        }
        cost
    }

    fn below(&self, parent: &Estimate, step: Step) -> Estimate {
        let path = parent.path.as_ref().map(|path| [path.as_slice(), &[step]].concat());
        Estimate { cost: 0, size: path.as_deref().map_or(0, self.max_size), path }
    }

    /// An item of `parent` if that is a list. Otherwise a value of it, if `of_maps` is set.
    fn element(&self, parent: &Estimate, of_maps: bool) -> Estimate {
        let item = self.below(parent, Step::Item);
        let value = self.below(parent, Step::Value);
        if of_maps && value.size > item.size { value } else { item }
    }

    fn conditional(&mut self, parts: &[Node; 3]) -> Estimate {
        let condition = self.visit(&parts[0]).cost;
        let (then, otherwise) = (self.visit(&parts[1]), self.visit(&parts[2]));
        let cost = condition.saturating_add(then.cost.max(otherwise.cost));
        Estimate { cost, size: then.size.max(otherwise.size), path: None }
    }

    fn call(&mut self, overloads: &[&Overload], nodes: &[Node]) -> Estimate {
        let mut args = Vec::new();
        for node in nodes {
            args.push(self.visit(node));
        }
        let size = |index: usize| args.get(index).map_or(0, |arg| arg.size);
        let own = overloads.iter().map(|overload| overload.cost.of(size(0), size(1))).min();
        let cost = args.iter().map(|arg| arg.cost).fold(own.unwrap_or(0), u64::saturating_add);
        let size = match overloads.first().map_or("", |overload| overload.name) {
            "_[_]" => return Estimate { cost, ..self.element(&args[0], true) },
            "_+_" => size(0).saturating_add(size(1)),
            "lowerAscii" | "upperAscii" | "trim" | "substring" | "findAll" => size(0),
            "split" if args.len() == 2 => size(0),
            _ => 0,
        };
        Estimate { cost, size, path: None }
    }

    fn expand(&mut self, call: &Macro<Node>) -> Estimate {
        let (target, scope) = (self.visit(&call.target), self.locals.len());
        let is_loop = call.kind.step_cost() > 0;
        if call.has_two_variables {
            self.locals.push(Estimate::default());
        }
        let variable = self.element(&target, call.has_two_variables);
        self.locals.push(if is_loop { variable } else { Estimate::default() });
        let step = self.sum(call.kind.step_cost(), &mut call.filter.iter().chain([&call.body]));
        self.locals.truncate(scope);
        let count = if is_loop { target.size } else { 1 };
        let cost = count.saturating_mul(step).saturating_add(target.cost).saturating_add(1);
        let keeps_size = matches!(call.kind, MacroKind::Map | MacroKind::Filter);
        Estimate { cost, size: if keeps_size { count } else { 0 }, path: None }
    }
}

fn constant(value: &Value<'_>) -> Estimate {
    let size = value.as_str().map_or(value.size(), |text| text.chars().count());
    Estimate { cost: 0, size: size as u64, path: None }
}
