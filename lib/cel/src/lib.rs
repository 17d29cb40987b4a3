//! The Common Expression Language (CEL) as Kubernetes 1.36 uses it. See README.md.
//!
//! An [`Env`] (`env.rs`) declares variables with a [`Type`] (`types.rs`) and compiles expressions.
//! A [`Program`] (`program.rs`) evaluates over [`Bindings`], within a [`Budget`], to JSON.
//!
//! ```
//! use serde_json::json;
//! use skiff_cel::{Bindings, Budget, Env, RUNTIME_BUDGET, Type};
//!
//! let request = Type::object("kubernetes.AdmissionRequest", [("operation", Type::String)]);
//! let mut env = Env::new().variable("object", Type::Dyn).variable("request", request);
//! env.define("replicas", "object.spec.replicas")?;
//! let source = "request.operation == 'DELETE' || variables.replicas <= 5";
//! let program = env.compile(source, &[Type::Bool])?;
//!
//! let (object, request) = (json!({"spec": {"replicas": 3}}), json!({"operation": "CREATE"}));
//! let mut bindings = Bindings::new().bind("object", &object).bind("request", &request);
//! let mut budget = Budget::new(RUNTIME_BUDGET);
//! assert_eq!(program.eval(&mut bindings, &mut budget)?, json!(true));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![allow(clippy::mutable_key_type, reason = "keys are scalars, never a compiled pattern")]

mod ast;
mod authorizer;
mod check;
mod context;
pub mod device;
mod env;
mod error;
mod escape;
mod estimate;
mod eval;
#[cfg(test)]
mod fuzz;
mod library;
mod parse;
mod program;
pub mod syntax;
mod types;
mod value;

pub use authorizer::{AccessRequest, Authorizer, Decision, ResourceAttributes, ServiceAccount};
pub use env::Env;
pub use error::{CompileError, EvalError};
pub use escape::is_identifier;
pub use estimate::Step;
pub use program::{Bindings, Budget, Program};
pub use types::{ListKind, ObjectType, Type};

/// The cost that one evaluation of one expression may reach.
pub const EXPRESSION_COST_LIMIT: u64 = 1_000_000;
/// The budget of one custom resource, or of one policy binding.
pub const RUNTIME_BUDGET: u64 = 10_000_000;
/// The budget of the match conditions of one webhook or policy binding.
pub const MATCH_CONDITIONS_BUDGET: u64 = 2_500_000;
