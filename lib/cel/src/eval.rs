//! The interpreter.

use std::sync::Arc;

use crate::ast::{Item, Logic, Macro, MacroKind, Node, Selection};
use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::library::{self, Overload, lists, operators};
use crate::program::{Bindings, Budget, Definition};
use crate::value::{Entries, Key, List, Value};

/// kube-apiserver's costs of creating a list and a map.
pub(crate) const LIST_COST: u64 = 10;
pub(crate) const MAP_COST: u64 = 30;

pub(crate) struct Evaluator<'e, 'a> {
    pub cx: Context<'a>,
    pub bindings: &'e mut Bindings<'a>,
    pub budget: &'e mut Budget,
    /// The variables of the macros being evaluated.
    pub locals: Vec<Value<'a>>,
}

/// What a macro iterates over.
enum Range<'a> {
    List(List<'a>),
    Map(Vec<(Value<'a>, Value<'a>)>),
}

/// What a macro has gathered so far.
#[derive(Default)]
struct Gathered<'a> {
    items: Vec<Value<'a>>,
    sort_keys: Vec<Value<'a>>,
    entries: Entries<'a>,
    matches: usize,
    failure: Option<EvalError>,
}

impl<'a> Evaluator<'_, 'a> {
    // Each arm is a function of its own, which keeps the frames of the recursion small.
    pub fn eval(&mut self, node: &Node) -> Result<Value<'a>> {
        self.cx.work(1)?;
        match node {
            Node::Constant(value) => Ok(value.clone()),
            Node::Variable(name) => self.variable(name),
            Node::Local(index) => self.cx.cost(1).map(|()| self.locals[*index].clone()),
            Node::Definition(definition) => self.definition(definition),
            Node::Select(operand, field, selection) => self.select(operand, field, *selection),
            Node::Call(overloads, args) => self.call(overloads, args),
            Node::Logic(logic, terms) => self.logic(*logic, terms),
            Node::Conditional(parts) => self.conditional(parts),
            Node::Fallback { operands, unwrap } => self.fallback(operands, *unwrap),
            Node::List(items) => self.list(items),
            Node::Map(name, entries) => self.map(name.as_ref(), entries),
            Node::Macro(call) => self.expand(call),
        }
    }

    fn test(&mut self, node: &Node) -> Result<bool> {
        self.eval(node)?.as_bool()
    }

    fn variable(&mut self, name: &str) -> Result<Value<'a>> {
        self.cx.cost(1)?;
        self.bindings.get(&mut self.cx, name)
    }

    fn definition(&mut self, Definition { name, program }: &Definition) -> Result<Value<'a>> {
        self.cx.cost(2)?;
        self.cx.scan(name.len())?;
        if let Some(known) = self.bindings.definitions.get(name) {
            return known.clone();
        }
        let failed = |step: &str, error: &dyn std::error::Error| {
            EvalError::new(format!("composited variable {name:?} fails to {step}: {error}"))
        };
        let result = match program {
            Ok(program) => match program.run(self.bindings, self.budget, |_, value| Ok(value)) {
                Err(EvalError::OutOfBudget) => return Err(EvalError::OutOfBudget),
                result => result.map_err(|error| failed("evaluate", &error)),
            },
            Err(error) => Err(failed("compile", error)),
        };
        self.bindings.definitions.insert(name.clone(), result.clone());
        result
    }

    fn select(&mut self, operand: &Node, field: &str, selection: Selection) -> Result<Value<'a>> {
        let operand = self.eval(operand)?;
        self.cx.cost(u64::from(selection != Selection::Presence))?;
        operators::select(&mut self.cx, &operand, &Value::borrowed(field), selection)
    }

    fn call(&mut self, overloads: &[&Overload], args: &[Node]) -> Result<Value<'a>> {
        let mut values = [const { Value::Null }; library::MAX_ARGUMENTS];
        for (value, arg) in values.iter_mut().zip(args) {
            *value = self.eval(arg)?;
        }
        library::call(&mut self.cx, overloads, &values[..args.len()])
    }

    /// Evaluates a term of `&&`, `||`, `all` or `exists`. A failure is put aside, because a later
    /// term may still decide the result.
    fn decides(&mut self, term: &Node, on: bool, failure: &mut Option<EvalError>) -> Result<bool> {
        match self.test(term) {
            Ok(value) => Ok(value == on),
            Err(error) => {
                let (EvalError::Failed(message) | EvalError::NoOverload(message)) = &error else {
                    return Err(error);
                };
                self.cx.allocate(message.len())?;
                failure.get_or_insert(error);
                Ok(false)
            }
        }
    }

    fn logic(&mut self, logic: Logic, terms: &[Node]) -> Result<Value<'a>> {
        let (decisive, mut failure) = (logic == Logic::Or, None);
        for term in terms {
            if self.decides(term, decisive, &mut failure)? {
                return Ok(decisive.into());
            }
        }
        failure.map_or(Ok((!decisive).into()), Err)
    }

    fn conditional(&mut self, [condition, then, otherwise]: &[Node; 3]) -> Result<Value<'a>> {
        let branch = if self.test(condition)? { then } else { otherwise };
        self.eval(branch)
    }

    fn fallback(&mut self, [first, second]: &[Node; 2], unwrap: bool) -> Result<Value<'a>> {
        let first = self.eval(first)?;
        match &first {
            Value::Optional(None) => self.eval(second),
            Value::Optional(Some(value)) if unwrap => Ok(Value::clone(value)),
            _ => Ok(first),
        }
    }

    fn item(&mut self, item: &Item<Node>) -> Result<Option<Value<'a>>> {
        let value = self.eval(&item.value)?;
        if item.is_optional { Ok(value.as_optional()?.cloned()) } else { Ok(Some(value)) }
    }

    fn list(&mut self, items: &[Item<Node>]) -> Result<Value<'a>> {
        self.cx.cost(LIST_COST)?;
        self.cx.allocate_values(items.len())?;
        let mut values = Vec::with_capacity(items.len());
        for item in items {
            values.extend(self.item(item)?);
        }
        Value::list(values)
    }

    fn map(&mut self, name: Option<&Arc<str>>, items: &[(Node, Item<Node>)]) -> Result<Value<'a>> {
        self.cx.cost(MAP_COST)?;
        let mut entries = Entries::new();
        for (key, item) in items {
            let key = self.eval(key)?;
            if let Some(value) = self.item(item)? {
                entries.insert(Key::new(&mut self.cx, key)?, value);
            }
        }
        Value::map(entries, name.cloned())
    }

    fn expand(&mut self, call: &Macro<Node>) -> Result<Value<'a>> {
        let target = self.eval(&call.target)?;
        let scope = self.locals.len();
        let result = match call.kind {
            MacroKind::Bind | MacroKind::OptMap | MacroKind::OptFlatMap => self.bind(call, target),
            _ => self.iterate(call, target),
        };
        self.locals.truncate(scope);
        result
    }

    fn bind(&mut self, call: &Macro<Node>, target: Value<'a>) -> Result<Value<'a>> {
        let value = match call.kind {
            MacroKind::Bind => Some(&target),
            _ => target.as_optional()?,
        };
        let Some(value) = value else { return Ok(Value::Optional(None)) };
        self.locals.push(value.clone());
        let result = self.eval(&call.body)?;
        if call.kind == MacroKind::OptMap { Value::optional(Some(result)) } else { Ok(result) }
    }

    fn range(&mut self, call: &Macro<Node>, target: Value<'a>) -> Result<(usize, Range<'a>)> {
        match target {
            Value::List(list) => Ok((list.len(), Range::List(list))),
            Value::Map(map) => map.entries(&mut self.cx).map(|all| (all.len(), Range::Map(all))),
            _ => Err(EvalError::new(match target.go_type_name() {
                found if call.has_two_variables => {
                    format!("unsupported comprehension range type: {found}")
                }
                found => format!("got '{found}', expected iterable type"),
            })),
        }
    }

    /// Pushes the variables of one iteration.
    fn enter(&mut self, call: &Macro<Node>, range: &Range<'a>, index: usize) -> Result<()> {
        let (key, value) = match range {
            Range::List(list) => (Value::Int(index as i64), list.get(&mut self.cx, index)?),
            Range::Map(entries) => entries[index].clone(),
        };
        match range {
            _ if call.has_two_variables => self.locals.extend([key, value]),
            Range::List(_) => self.locals.push(value),
            Range::Map(_) => self.locals.push(key),
        }
        Ok(())
    }

    fn iterate(&mut self, call: &Macro<Node>, target: Value<'a>) -> Result<Value<'a>> {
        let (length, range) = self.range(call, target)?;
        let (scope, mut gathered) = (self.locals.len(), Gathered::default());
        for index in 0..length {
            self.locals.truncate(scope);
            self.enter(call, &range, index)?;
            if let MacroKind::All | MacroKind::Exists = call.kind {
                let decisive = call.kind == MacroKind::Exists;
                self.cx.cost(call.kind.step_cost())?;
                if self.decides(&call.body, decisive, &mut gathered.failure)? {
                    return Ok(decisive.into());
                }
            } else if call.filter.as_ref().map_or(Ok(true), |filter| self.test(filter))? {
                let result = self.eval(&call.body)?;
                gathered.add(&mut self.cx, call.kind, &self.locals[scope], result)?;
            }
        }
        gathered.finish(&mut self.cx, call.kind)
    }
}

impl MacroKind {
    /// What kube-apiserver's expansion of the macro costs for each item, without the body.
    pub fn step_cost(self) -> u64 {
        match self {
            Self::All => 3,
            Self::Exists => 4,
            Self::Filter | Self::Map | Self::SortBy => LIST_COST + 2,
            Self::ExistsOne | Self::TransformMap | Self::TransformMapEntry => 2,
            Self::OptMap | Self::OptFlatMap | Self::Bind => 0,
        }
    }
}

impl<'a> Gathered<'a> {
    /// `first` is the first variable of the iteration, and `result` the value of the body.
    fn add(
        &mut self,
        cx: &mut Context,
        kind: MacroKind,
        first: &Value<'a>,
        result: Value<'a>,
    ) -> Result<()> {
        match kind {
            MacroKind::ExistsOne | MacroKind::Filter if !result.as_bool()? => return Ok(()),
            MacroKind::ExistsOne => self.matches += 1,
            MacroKind::Filter => self.items.push(first.clone()),
            MacroKind::SortBy => {
                self.items.push(first.clone());
                self.sort_keys.push(result);
            }
            MacroKind::TransformMap => self.insert(cx, first.clone(), result)?,
            MacroKind::TransformMapEntry => {
                for (key, value) in result.as_map()?.entries(cx)? {
                    self.insert(cx, key, value)?;
                }
            }
            _ => self.items.push(result),
        }
        cx.cost(kind.step_cost())
    }

    fn insert(&mut self, cx: &mut Context, key: Value<'a>, value: Value<'a>) -> Result<()> {
        match self.entries.insert(Key::new(cx, key.clone())?, value) {
            Some(_) => Err(EvalError::new(format!("insert failed: key {key} already exists"))),
            None => Ok(()),
        }
    }

    fn finish(self, cx: &mut Context, kind: MacroKind) -> Result<Value<'a>> {
        cx.cost(1)?;
        match kind {
            MacroKind::All | MacroKind::Exists => {
                self.failure.map_or(Ok((kind == MacroKind::All).into()), Err)
            }
            MacroKind::ExistsOne => Ok((self.matches == 1).into()),
            MacroKind::SortBy => lists::sort_by(cx, self.items, &self.sort_keys),
            MacroKind::TransformMap | MacroKind::TransformMapEntry => {
                Value::map(self.entries, None)
            }
            _ => Value::list(self.items),
        }
    }
}
