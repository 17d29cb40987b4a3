//! Gets certificates for Ingresses and Gateways from an ACME CA (RFC 8555), and stores them in
//! Secrets. The ingress of every node answers the challenges, which it reads from a ConfigMap.

mod account;
mod backoff;
mod certificate;
mod driver;
mod error;
mod issuer;
mod order;
mod plan;
#[cfg(test)]
mod plan_tests;
mod sources;
mod state;
mod transport;
mod unconfigured;

use std::sync::Arc;

use crate::context::Context;
use crate::worker::Controller;

const COMPONENT: &str = "acme-controller";

pub fn controller(context: &Context) -> Arc<dyn Controller> {
    match &context.config.acme {
        Some(settings) => driver::AcmeController::new(context, settings.clone()),
        None => unconfigured::Reporter::new(context),
    }
}
