//! What nodes exchange with the tools and the other components.

pub mod conditions;
pub mod trace;
pub mod volumes;
