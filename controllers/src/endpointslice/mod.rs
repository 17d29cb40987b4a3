//! EndpointSlice: which pods stand behind a Service, in slices of bounded size.

mod driver;
mod plan;

pub use driver::EndpointSliceController;
