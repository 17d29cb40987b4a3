//! The variables of a policy's expressions, and the evaluation of one expression.

use std::time::Instant;

use serde_json::Value;
use skiff_cel::{Bindings, Budget, CompileError, EvalError, Program};
use skiff_proto::resource::NAMESPACES;
use skiff_proto::{Object, Status};

use crate::admission::matcher::{
    Condition, EvaluationError, Match, RequestAuthorizer, conditions_match, request_variable,
};
use crate::admission::matching::Versioned;
use crate::admission::metrics::ErrorType;
use crate::admission::{AdmissionRequest, Cluster, metrics};

/// A stored expression may not compile, for example after a downgrade. It then fails when evaluated.
pub type Expression = Result<Program, CompileError>;

#[derive(Debug, thiserror::Error)]
pub enum ExpressionError {
    #[error("compilation error: {0}")]
    Compile(CompileError),
    #[error("expression '{expression}' resulted in error: {error}")]
    Eval { expression: String, error: EvalError },
    #[error("{}", EvalError::OutOfBudget)]
    OutOfBudget,
}

impl ExpressionError {
    pub fn kind(&self) -> ErrorType {
        match self {
            Self::Compile(_) => ErrorType::Compile,
            Self::Eval { .. } => ErrorType::Invalid,
            Self::OutOfBudget => ErrorType::OutOfBudget,
        }
    }
}

impl From<ExpressionError> for EvaluationError {
    fn from(error: ExpressionError) -> Self {
        Self { kind: error.kind(), message: error.to_string() }
    }
}

pub fn evaluate(
    expression: &Expression,
    bindings: &mut Bindings<'_>,
    budget: &mut Budget,
) -> Result<Value, ExpressionError> {
    let program = expression.as_ref().map_err(|error| ExpressionError::Compile(error.clone()))?;
    program.eval(bindings, budget).map_err(|error| match error {
        EvalError::OutOfBudget => ExpressionError::OutOfBudget,
        error => ExpressionError::Eval { expression: program.source().to_owned(), error },
    })
}

static NULL: Value = Value::Null;

pub struct Inputs<'a> {
    pub objects: Versioned<'a>,
    params: Value,
    request: Value,
    namespace: &'a Value,
    authorizer: RequestAuthorizer<'a>,
}

impl<'a> Inputs<'a> {
    /// Fails if the objects cannot be converted to the version that matched.
    pub async fn new(
        cluster: &'a Cluster,
        request: &'a AdmissionRequest<'a>,
        found: &Match,
        object: &'a Value,
        namespace: &'a Value,
    ) -> Result<Self, String> {
        let objects = Versioned::new(cluster, found, request, object).await.map_err(|status| {
            let why = status.message;
            format!("failed to configure binding: failed to convert object version: {why}")
        })?;
        Ok(Self {
            objects,
            params: Value::Null,
            request: request_variable(request, found),
            namespace,
            authorizer: RequestAuthorizer { cluster, request },
        })
    }

    pub fn set_params(&mut self, params: Option<&Object>) -> Result<(), Status> {
        self.params = params.map_or(Ok(Value::Null), Object::parse).map_err(Status::internal)?;
        Ok(())
    }

    pub fn bindings(&self) -> Bindings<'_> {
        self.with_namespace(self.namespace)
    }

    /// As in Kubernetes, match conditions see no Namespace.
    pub fn meet(&self, policy: &str, conditions: &[Condition]) -> Result<bool, EvaluationError> {
        let (started, operation) = (Instant::now(), self.authorizer.request.operation.as_str());
        let holds = conditions_match(conditions, &mut self.with_namespace(&NULL));
        metrics::conditions(["policy", policy, operation, "validate"], &holds, started);
        holds
    }

    fn with_namespace<'b>(&'b self, namespace: &'b Value) -> Bindings<'b> {
        Bindings::new()
            .bind("object", &self.objects.object)
            .bind("oldObject", &self.objects.old)
            .bind("params", &self.params)
            .bind("request", &self.request)
            .bind("namespaceObject", namespace)
            .authorizer(&self.authorizer)
    }
}

/// The value of `namespaceObject`.
pub async fn namespace_object(
    cluster: &Cluster,
    request: &AdmissionRequest<'_>,
) -> Result<Value, Status> {
    if request.namespace.is_empty() {
        return Ok(Value::Null);
    }
    let namespace = cluster.namespace(request.namespace).await?;
    let namespace = namespace.ok_or_else(|| Status::not_found(&NAMESPACES, request.namespace))?;
    namespace.parse().map_err(Status::internal)
}
