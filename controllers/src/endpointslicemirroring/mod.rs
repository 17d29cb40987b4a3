//! EndpointSlices for Endpoints that somebody writes by hand: those of a Service without a
//! selector. Proxies read slices alone.

mod driver;
mod plan;
mod subsets;

pub use driver::EndpointSliceMirroringController;
