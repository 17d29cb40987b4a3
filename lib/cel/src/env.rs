//! What an expression may refer to.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::error::CompileError;
use crate::program::{Definition, Program};
use crate::types::Type;
use crate::{check, library, parse};

/// The declarations that expressions are compiled against. Kubernetes' libraries are always there.
#[derive(Debug, Clone, Default)]
pub struct Env {
    pub(crate) variables: BTreeMap<Arc<str>, Type>,
    /// The fields of `variables`, if it is declared.
    pub(crate) definitions: Option<BTreeMap<Box<str>, Arc<Definition>>>,
    pub(crate) has_patch_types: bool,
    pub(crate) has_bind: bool,
}

impl Env {
    pub fn new() -> Self {
        Self::default()
    }

    /// Declares a variable, or changes its type.
    #[must_use]
    pub fn variable(mut self, name: &str, type_: Type) -> Self {
        self.variables.insert(name.into(), type_);
        self
    }

    /// Declares `authorizer` and `authorizer.requestResource`.
    #[must_use]
    pub fn with_authorizer(self) -> Self {
        self.variable(library::authz::VARIABLE, library::authz::AUTHORIZER)
            .variable(library::authz::REQUEST_RESOURCE, library::authz::RESOURCE_CHECK)
    }

    /// Allows `Object{...}`, `Object.spec{...}`, `JSONPatch{...}` and `jsonpatch.escapeKey`.
    #[must_use]
    pub fn with_patch_types(mut self) -> Self {
        self.has_patch_types = true;
        self
    }

    /// Allows `cel.bind(name, value, expression)`, which only device selectors have.
    #[must_use]
    pub fn with_bind(mut self) -> Self {
        self.has_bind = true;
        self
    }

    /// Defines `variables.NAME` for the expressions compiled after this call. It is evaluated on
    /// first use, and at most once for each [`crate::Bindings`].
    ///
    /// After an error the variable is still declared, and an expression that uses it fails.
    pub fn define(&mut self, name: &str, source: &str) -> Result<(), CompileError> {
        self.definitions.get_or_insert_default();
        let program = self.compile(source, &[]);
        let result = program.as_ref().map(drop).map_err(Clone::clone);
        let definition = Arc::new(Definition { name: name.into(), program });
        self.definitions.get_or_insert_default().insert(name.into(), definition);
        result
    }

    /// Parses and type-checks an expression. Its type must be exactly one of `results`, so `dyn`
    /// is not accepted for `bool`. With no `results`, any type is accepted.
    pub fn compile(&self, source: &str, results: &[Type]) -> Result<Program, CompileError> {
        let syntax = parse::parse(source, self.has_bind)
            .map_err(|issue| CompileError::from_issues(source, vec![issue]))?;
        let program = check::check(self, source, &syntax)?;
        let found = program.result_type();
        let expected = match results {
            _ if results.iter().any(|result| result.is_exactly(found)) => return Ok(program),
            [] => return Ok(program),
            [only] => only.to_string(),
            several => {
                let names: Vec<_> = several.iter().map(Type::to_string).collect();
                format!("one of [{}]", names.join(" "))
            }
        };
        Err(CompileError::ResultType { expected, found: found.to_string() })
    }
}
