//! Compiles the expressions of one policy, both to validate it and to enforce it.

use serde_json::Value;
use skiff_cel::{CompileError, Env, Program, Type};

use super::super::environment::admission_env;
use crate::validation::{list, text};

pub struct Compiler {
    /// Match conditions cannot use `variables`.
    conditions: Env,
    expressions: Env,
    /// Only for rejecting `authorizer` in a message. Its `variables` have no types.
    without_authorizer: Env,
    mutations: Env,
    /// By index in `spec.variables`.
    pub(super) variables: Vec<Result<(), CompileError>>,
}

impl Compiler {
    /// Declares what the expressions of the policy with this `spec` can use.
    pub fn new(spec: &Value) -> Self {
        Self::typed(spec, Type::Dyn, Type::Dyn)
    }

    /// The same with static types for `object`, `oldObject` and `params`.
    pub(super) fn typed(spec: &Value, object: Type, params: Type) -> Self {
        let mut env =
            admission_env().variable("object", object.clone()).variable("oldObject", object);
        if spec.get("paramKind").is_some() {
            env = env.variable("params", params);
        }
        let without_authorizer = env.clone().variable("variables", Type::Dyn);
        env = env.with_authorizer();
        let conditions = env.clone();
        let define = |variable| env.define(text(variable, "name"), text(variable, "expression"));
        let variables = list(spec, "variables").iter().map(define).collect();
        let mutations = env.clone().with_patch_types();
        Self { conditions, expressions: env, without_authorizer, mutations, variables }
    }

    pub fn match_condition(&self, source: &str) -> Result<Program, CompileError> {
        self.conditions.compile(source, &[Type::Bool])
    }

    pub fn validation(&self, source: &str) -> Result<Program, CompileError> {
        self.expressions.compile(source, &[Type::Bool])
    }

    pub fn message(&self, source: &str) -> Result<Program, CompileError> {
        let program = self.expressions.compile(source, &[Type::String])?;
        self.without_authorizer.compile(source, &[]).map(|_| program)
    }

    pub fn audit_annotation(&self, source: &str) -> Result<Program, CompileError> {
        self.expressions.compile(source, &[Type::String, Type::Null])
    }

    pub fn apply_configuration(&self, source: &str) -> Result<Program, CompileError> {
        self.mutations.compile(source, &[Type::apply_configuration()])
    }

    pub fn json_patch(&self, source: &str) -> Result<Program, CompileError> {
        self.mutations.compile(source, &[Type::list(Type::json_patch())])
    }

    pub(super) fn any(&self, source: &str) -> Result<Program, CompileError> {
        self.expressions.compile(source, &[])
    }
}
