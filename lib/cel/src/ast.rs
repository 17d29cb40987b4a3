//! The tree that the parser builds, and the tree that the checker turns it into.

use std::sync::Arc;

use crate::library::Overload;
use crate::program::Definition;
use crate::value::Value;

/// A parsed expression.
pub(crate) struct Expr<'s> {
    /// Where errors about it point, in bytes.
    pub offset: usize,
    pub height: usize,
    pub kind: ExprKind<'s>,
}

pub(crate) enum ExprKind<'s> {
    Literal(Value<'static>),
    Name(&'s str),
    Select(Box<Expr<'s>>, &'s str, Selection),
    /// A function or an operator. The receiver of a method is its first argument.
    Call {
        name: &'s str,
        is_method: bool,
        args: Vec<Expr<'s>>,
    },
    Logic(Logic, Vec<Expr<'s>>),
    List(Vec<Item<Expr<'s>>>),
    Map(Vec<(Expr<'s>, Item<Expr<'s>>)>),
    /// A type name and fields, each with its offset.
    Object(String, Vec<(usize, &'s str, Item<Expr<'s>>)>),
    Macro(Box<Macro<Expr<'s>>>, Vec<&'s str>),
}

/// A checked expression.
#[derive(Debug)]
pub(crate) enum Node {
    Constant(Value<'static>),
    Variable(Arc<str>),
    /// A variable of a macro, by its position on the stack.
    Local(usize),
    Definition(Arc<Definition>),
    Select(Box<Node>, Box<str>, Selection),
    /// The overloads that the types allow, and the arguments.
    Call(Box<[&'static Overload]>, Box<[Node]>),
    Logic(Logic, Box<[Node]>),
    Conditional(Box<[Node; 3]>),
    /// `or`, or with `unwrap`, `orValue`.
    Fallback {
        operands: Box<[Node; 2]>,
        unwrap: bool,
    },
    List(Box<[Item<Node>]>),
    /// A map, or with a type name, an object.
    Map(Option<Arc<str>>, Box<[(Node, Item<Node>)]>),
    Macro(Box<Macro<Node>>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Selection {
    /// `a.b`
    Value,
    /// `a.?b`
    Optional,
    /// `has(a.b)`
    Presence,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Logic {
    And,
    Or,
}

/// A value in a list, map or object literal. An optional one is left out if it is absent.
#[derive(Debug)]
pub(crate) struct Item<T> {
    pub value: T,
    pub is_optional: bool,
}

/// `target.NAME(variables, filter, body)`
#[derive(Debug)]
pub(crate) struct Macro<T> {
    pub kind: MacroKind,
    pub target: T,
    /// The variables are an index or key and a value.
    pub has_two_variables: bool,
    pub filter: Option<T>,
    pub body: T,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MacroKind {
    All,
    Exists,
    ExistsOne,
    Filter,
    /// `map` and `transformList`.
    Map,
    TransformMap,
    TransformMapEntry,
    SortBy,
    OptMap,
    OptFlatMap,
    Bind,
}

impl Expr<'_> {
    /// `a.b.c`, if the expression is only that.
    pub fn qualified_name(&self) -> Option<String> {
        match &self.kind {
            ExprKind::Name(name) => Some((*name).to_owned()),
            ExprKind::Select(operand, field, Selection::Value) => {
                Some(operand.qualified_name()? + "." + field)
            }
            _ => None,
        }
    }
}
