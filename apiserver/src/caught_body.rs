//! A response's body whose making may panic: that ends the stream of this one response with an
//! error, not the connection with all its others.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use skiff_kit::panics;
use skiff_proto::Status;
use tonic::body::Body;

use crate::flowcontrol::Running;

pub struct CaughtBody {
    /// What was asked, for the log.
    asked: http::Uri,
    /// `None`: it has panicked.
    inner: Option<Body>,
    /// The request runs until its answer is read.
    _running: Option<Running>,
}

impl CaughtBody {
    pub fn new(asked: http::Uri, inner: Body, running: Option<Running>) -> Self {
        Self { asked, inner: Some(inner), _running: running }
    }
}

impl HttpBody for CaughtBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        let Some(inner) = &mut self.inner else { return Poll::Ready(None) };
        match panics::catch(|| Pin::new(inner).poll_frame(context)) {
            Ok(polled) => polled,
            Err(panicked) => {
                panicked.tell("apiserver", format_args!("the response to {}", self.asked.path()));
                let inner = self.inner.take();
                drop(panics::catch(|| drop(inner)));
                let why =
                    format!("this response caused the API server to panic: {}", panicked.message);
                Poll::Ready(Some(Err(Status::internal(why).into())))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.inner.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.as_ref().map_or_else(SizeHint::default, HttpBody::size_hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two good frames, then a panic.
    struct Bad(u8);

    impl HttpBody for Bad {
        type Data = Bytes;
        type Error = tonic::Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
            self.0 += 1;
            assert!(self.0 < 3, "the third frame");
            Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"x")))))
        }
    }

    #[tokio::test]
    async fn a_body_that_panics_ends_with_an_error() {
        let mut body = CaughtBody::new(http::Uri::from_static("/x"), Body::new(Bad(0)), None);
        let mut frames = Vec::new();
        while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await
        {
            frames.push(frame.map(|_| ()).map_err(|status| status.code()));
        }
        assert_eq!(frames, [Ok(()), Ok(()), Err(tonic::Code::Internal)]);
        assert!(body.is_end_stream());
    }
}
