//! Services of type LoadBalancer without a cloud. They answer at the nodes' own addresses, which
//! the proxies serve; or, where there is a `pool`, at addresses of their own, for each of which one
//! node answers. A Service that names the class of another load balancer is left alone.

mod driver;
mod plan;
mod pool;
mod publisher;

pub use driver::LoadBalancerController;
pub use pool::PoolController;
