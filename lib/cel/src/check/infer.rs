//! Type inference: which types are compatible, and what their parameters stand for.

use crate::library::Overload;
use crate::types::Type;

/// The steps of one operation on types. A few calls of `map` can double a type's size each time.
const MAX_TYPE_STEPS: usize = 200;

#[derive(Default)]
pub(super) struct Inference {
    /// What each [`Type::Param`] stands for.
    bound: Vec<Option<Type>>,
    /// The previous values of `bound`, for undoing a failed match.
    trail: Vec<(usize, Option<Type>)>,
    steps: usize,
    pub is_too_complex: bool,
}

impl Inference {
    pub fn fresh(&mut self) -> Type {
        self.bound.push(None);
        Type::Param(self.bound.len() - 1)
    }

    fn step(&mut self) -> bool {
        self.steps += 1;
        self.is_too_complex |= self.steps > MAX_TYPE_STEPS;
        !self.is_too_complex
    }

    /// Replaces the parameters that are known.
    pub fn resolve(&mut self, type_: &Type) -> Type {
        self.steps = 0;
        self.substitute(type_, false)
    }

    /// Like `resolve`, and the other parameters become `dyn`.
    pub fn finish(&mut self, type_: &Type) -> Type {
        self.steps = 0;
        self.substitute(type_, true)
    }

    fn substitute(&mut self, type_: &Type, to_dyn: bool) -> Type {
        if !self.step() {
            return Type::Error;
        }
        match type_ {
            Type::Param(index) => match self.bound[*index].clone() {
                Some(bound) => self.substitute(&bound, to_dyn),
                None if to_dyn => Type::Dyn,
                None => type_.clone(),
            },
            _ => type_.map_parameters(|inner| self.substitute(inner, to_dyn)),
        }
    }

    /// Whether the types are compatible. If so, the parameters in them are bound accordingly.
    pub fn unify(&mut self, left: &Type, right: &Type) -> bool {
        self.unify_all(std::slice::from_ref(left), std::slice::from_ref(right))
    }

    fn unify_all(&mut self, left: &[Type], right: &[Type]) -> bool {
        self.steps = 0;
        self.trail.clear();
        let unified = left.iter().zip(right).all(|(a, b)| self.matches(a, b));
        while let Some((index, previous)) = self.trail.pop_if(|_| !unified) {
            self.bound[index] = previous;
        }
        unified
    }

    /// The result of the overload, if it accepts the arguments.
    pub fn apply(&mut self, overload: &Overload, args: &[Type]) -> Option<Type> {
        fn shift(type_: &Type, base: usize) -> Type {
            match type_ {
                Type::Param(index) => Type::Param(base + index),
                _ => type_.map_parameters(|inner| shift(inner, base)),
            }
        }
        let base = self.bound.len();
        self.bound.resize(base + overload.type_parameters, None);
        let parameters: Vec<_> = overload.parameters.iter().map(|t| shift(t, base)).collect();
        if !self.unify_all(args, &parameters) {
            self.bound.truncate(base);
            return None;
        }
        Some(self.resolve(&shift(&overload.result, base)))
    }

    /// The type of a literal's items, given that of the previous ones and of the next.
    pub fn join(&mut self, previous: &Type, next: &Type) -> Type {
        if self.unify(previous, next) { more_general(previous, next).clone() } else { Type::Dyn }
    }

    fn matches(&mut self, left: &Type, right: &Type) -> bool {
        if !self.step() {
            return true;
        }
        match (left, right) {
            (Type::Param(a), Type::Param(b)) if a == b => true,
            (other, Type::Param(index)) if self.bound[*index].is_some() => self.bind(*index, other),
            (Type::Param(a), Type::Param(b)) => self.bind(*b, left) || self.bind(*a, right),
            (other, Type::Param(index)) | (Type::Param(index), other) => self.bind(*index, other),
            (Type::Dyn | Type::Error, _) | (_, Type::Dyn | Type::Error) => true,
            (Type::Null, other) | (other, Type::Null) => matches!(
                other,
                Type::Null
                    | Type::Object(_)
                    | Type::Opaque(_)
                    | Type::Optional(_)
                    | Type::Timestamp
                    | Type::Duration
            ),
            (Type::Meta(_), Type::Meta(_)) => true,
            _ => {
                left.name() == right.name()
                    && left.parameters().zip(right.parameters()).all(|(a, b)| self.matches(a, b))
            }
        }
    }

    fn bind(&mut self, index: usize, type_: &Type) -> bool {
        let current = self.bound[index].clone();
        if current.as_ref().is_some_and(|current| !self.matches(type_, current)) {
            return false;
        }
        let general =
            current.as_ref().map_or(type_, |current| more_general(type_, current)).clone();
        if self.occurs(index, &general) {
            return current.is_some();
        }
        self.bound[index] = Some(general);
        self.trail.push((index, current));
        true
    }

    fn occurs(&mut self, index: usize, type_: &Type) -> bool {
        match type_ {
            _ if !self.step() => true,
            Type::Param(other) if *other == index => true,
            Type::Param(other) => {
                self.bound[*other].clone().is_some_and(|t| self.occurs(index, &t))
            }
            _ => type_.parameters().any(|inner| self.occurs(index, inner)),
        }
    }
}

fn more_general<'t>(first: &'t Type, second: &'t Type) -> &'t Type {
    fn covers(wide: &Type, narrow: &Type) -> bool {
        match wide {
            Type::Dyn | Type::Param(_) => true,
            Type::Meta(_) => matches!(narrow, Type::Meta(_)),
            _ => {
                wide.name() == narrow.name()
                    && wide.parameters().zip(narrow.parameters()).all(|(a, b)| covers(a, b))
            }
        }
    }
    if covers(first, second) { first } else { second }
}
