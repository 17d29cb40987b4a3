//! The interface of an admission plugin.

use std::any::Any;

use async_trait::async_trait;
use serde_json::Value;
use skiff_proto::Status;

use super::request::AdmissionRequest;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Mutate,
    Validate,
}

/// A plugin is built once, and keeps its own state and a clone of the `Cluster` that it reads.
///
/// `object` is null for a delete. An update that conflicts with another write is admitted again,
/// starting from the client's input. Otherwise a rejection is final.
#[async_trait]
pub trait Plugin: Send + Sync {
    /// True if `mutate` or `validate` has to run. It is called for every write, so it must be
    /// cheap and must not allocate. It must not depend on `request.old`, which may not be read yet.
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool;

    /// A new object has no uid, creation timestamp or generated name yet.
    async fn mutate(
        &self,
        _request: &AdmissionRequest<'_>,
        _object: &mut Value,
        _reinvocation: &mut Reinvocation,
    ) -> Result<(), Status> {
        Ok(())
    }

    /// The object has passed the validation of its kind.
    async fn validate(
        &self,
        _request: &AdmissionRequest<'_>,
        _object: &Value,
    ) -> Result<(), Status> {
        Ok(())
    }
}

/// The state of one mutating phase. If a plugin requests it, all mutating plugins run a second
/// time. There is no third pass.
#[derive(Default)]
pub struct Reinvocation {
    requested: bool,
    second_pass: bool,
    states: Vec<Box<dyn Any + Send + Sync>>,
}

impl Reinvocation {
    /// Requests the second pass.
    pub fn request(&mut self) {
        self.requested = true;
    }

    pub fn is_second_pass(&self) -> bool {
        self.second_pass
    }

    /// Returns the value of this type that `put_state` stored, or its default.
    pub fn take_state<T: Any + Default>(&mut self) -> T {
        let at = self.states.iter().position(|state| state.is::<T>());
        let state = at.and_then(|at| self.states.swap_remove(at).downcast::<T>().ok());
        state.map(|state| *state).unwrap_or_default()
    }

    /// Keeps a value for the second pass. Each plugin uses a type of its own.
    pub fn put_state<T: Any + Send + Sync>(&mut self, state: T) {
        self.states.push(Box::new(state));
    }

    /// Starts the second pass. Returns false if it was not requested or has already run.
    pub fn start_second_pass(&mut self) -> bool {
        let starts = self.requested && !self.second_pass;
        self.second_pass |= starts;
        starts
    }
}
