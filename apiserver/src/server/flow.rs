//! Passes a REST or gRPC request through flow control on the way to its handler.

use http::{Request, Response};
use hyper::body::Incoming;
use skiff_proto::Status;
use tokio::time::{Instant, sleep_until};
use tonic::body::Body;

use crate::core::Core;
use crate::flowcontrol::{Admitted, Class, Client, Running, Seat};
use crate::grpc::call;
use crate::rest::{self, RequestInfo};

/// A larger gRPC message counts as being read until it has a seat, which bounds the memory of the
/// messages that wait.
const MAX_SMALL_MESSAGE_BYTES: usize = 64 << 10;

/// A response, with the user's slot if that lasts until the response is read.
type Served = (Response<Body>, Option<Running>);

/// An extension of a 429 response.
#[derive(Clone, Copy)]
struct NotBefore(Instant);

/// Delays a rejection. Call it after the request is dropped, so that the wait takes little memory.
pub async fn paced(response: Response<Body>) -> Response<Body> {
    if let Some(NotBefore(time)) = response.extensions().get().copied() {
        sleep_until(time).await;
    }
    response
}

pub struct Gate<'a> {
    core: &'a Core,
    seat: Seat,
}

impl<'a> Gate<'a> {
    pub fn new(core: &'a Core, seat: Seat) -> Self {
        Self { core, seat }
    }

    /// Fails if the request cannot be classified. A 429 is a response.
    pub async fn rest<F: Future<Output = Response<Body>>>(
        &self,
        client: Client<'_>,
        request: Request<Incoming>,
        info: RequestInfo,
        handler: impl FnOnce(Request<Incoming>, RequestInfo) -> F,
    ) -> Result<Served, Status> {
        if self.seat == Seat::None {
            return Ok((handler(request, info).await, None));
        }
        let (flow_control, uri) = (self.core.flow_control(), request.uri().clone());
        let attributes = info.flow_attributes(uri.path());
        let class = flow_control.classify(client.user, &attributes)?;
        Ok(match flow_control.admit(&class, client, &attributes).await {
            Ok(admitted) => self.served(handler(request, info).await, &class, admitted),
            Err(status) => self.rejected(status, false, Some(&class)),
        })
    }

    pub async fn grpc<F: Future<Output = Response<Body>>>(
        &self,
        client: Client<'_>,
        request: Request<Incoming>,
        handler: impl FnOnce(Request<Body>) -> F,
    ) -> Result<Served, Status> {
        let mut request = request.map(Body::new);
        if self.seat == Seat::None {
            return Ok((handler(request).await, None));
        }
        let (flow_control, uri) = (self.core.flow_control(), request.uri().clone());
        let (mut call, mut reading) = (None, None);
        if let Some(decoder) = call::decoder(uri.path()) {
            let slot = match flow_control.admit_unclassified(client).await {
                Ok(slot) => slot,
                Err(status) => return Ok(self.rejected(status, true, None)),
            };
            call = call::read_ahead(request.body_mut(), decoder).await?;
            let is_small =
                call.as_ref().is_some_and(|c| c.message_bytes <= MAX_SMALL_MESSAGE_BYTES);
            reading = (!is_small).then_some(slot);
        }
        let attributes = call::attributes(call.as_ref(), uri.path());
        let class = flow_control.classify(client.user, &attributes)?;
        let admitted = flow_control.admit(&class, client, &attributes).await;
        drop(reading);
        Ok(match admitted {
            Ok(admitted) => self.served(handler(request).await, &class, admitted),
            Err(status) => self.rejected(status, true, Some(&class)),
        })
    }

    fn served(
        &self,
        mut response: Response<Body>,
        class: &Class,
        admitted: Admitted<'_>,
    ) -> Served {
        class.write_headers(response.headers_mut());
        (response, admitted.running.filter(|_| self.seat == Seat::UntilRead))
    }

    fn rejected(&self, status: Status, is_grpc: bool, class: Option<&Class>) -> Served {
        self.core.requests().count_termination();
        let mut response =
            if is_grpc { tonic::Status::from(status).into_http() } else { rest::failure(&status) };
        if let Some(class) = class {
            class.write_headers(response.headers_mut());
        }
        response.extensions_mut().insert(NotBefore(self.core.flow_control().schedule_rejection()));
        (response, None)
    }
}
