//! The plugins for ValidatingAdmissionPolicies and MutatingAdmissionPolicies.
//!
//! `source` keeps the compiled policies and finds those that apply to a request, with the objects
//! from `params`. `validating` and `mutating` then evaluate them over the variables in `inputs`.

mod inputs;
mod mutating;
mod param_access;
mod params;
mod source;
mod validating;

pub use mutating::MutatingPolicies;
pub use param_access::ParamAccess;
pub use validating::ValidatingPolicies;
