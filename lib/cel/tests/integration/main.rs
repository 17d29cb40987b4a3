//! What CRD rules cannot reach. `kinds` compares the language itself with kube-apiserver.

mod admission;
mod limits;

use serde_json::Value;
use skiff_cel::{Bindings, Budget, Env, Type};

fn env() -> Env {
    Env::new().variable("object", Type::Dyn)
}

/// The result, or the message of the compilation or evaluation error.
fn run(env: &Env, source: &str, object: &Value) -> Result<Value, String> {
    let program = env.compile(source, &[]).map_err(|error| error.to_string())?;
    let result = program.eval(&mut Bindings::new().bind("object", object), &mut Budget::default());
    result.map_err(|error| error.to_string())
}

#[track_caller]
fn assert_fails(result: Result<Value, String>, expected: &str) {
    let message = result.expect_err(expected);
    assert!(message.contains(expected), "expected {expected:?} in {message:.300}");
}
