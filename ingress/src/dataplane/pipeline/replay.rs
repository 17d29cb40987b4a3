//! Keeps the start of a request body while it is sent, so that it can be sent again. The first
//! attempt still streams.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Poll, ready};

use bytes::Bytes;

use crate::dataplane::transport::body::{Body, Frame};

/// A request is not sent again once more of its body has been read.
pub const MAX_REPLAY_BYTES: u64 = 64 << 10;

pub enum Replay {
    Impossible,
    Full(Bytes),
    Stream(Rc<RefCell<Recording>>),
}

pub struct Recording {
    length: Option<u64>,
    /// `None` once it has ended.
    rest: Option<Body>,
    /// What has been read. `None` once that is too much.
    data: Option<Vec<u8>>,
}

impl Replay {
    /// Starts to record `body`.
    pub fn record(body: &mut Body) -> Self {
        match body {
            Body::Full(data) => Self::Full(data.clone()),
            Body::Stream { length: Some(length), .. } if *length > MAX_REPLAY_BYTES => {
                Self::Impossible
            }
            Body::Stream { .. } => {
                let (length, rest) = (body.length(), Some(std::mem::take(body)));
                let recording = Recording { length, rest, data: Some(Vec::new()) };
                let replay = Self::Stream(Rc::new(RefCell::new(recording)));
                replay.rewind(body);
                replay
            }
        }
    }

    /// Sets `body` to the whole body, if that is possible. Only one of the copies may be read from then on.
    pub fn rewind(&self, body: &mut Body) -> bool {
        let copy = match self {
            Self::Impossible => None,
            Self::Full(data) => Some(Body::Full(data.clone())),
            Self::Stream(recording) => from_start(recording.clone()),
        };
        copy.map(|copy| *body = copy).is_some()
    }
}

fn from_start(recording: Rc<RefCell<Recording>>) -> Option<Body> {
    let (length, mut start) = {
        let Recording { length, rest, data } = &*recording.borrow();
        let start = Bytes::copy_from_slice(data.as_ref()?);
        if rest.is_none() {
            return Some(Body::Full(start));
        }
        (*length, start)
    };
    Some(Body::stream(length, move |cx| {
        let Recording { rest, data, .. } = &mut *recording.borrow_mut();
        let Some(body) = rest else { return Poll::Ready(Ok(Frame::Last(Bytes::new()))) };
        if !start.is_empty() {
            return Poll::Ready(Ok(Frame::Data(std::mem::take(&mut start))));
        }
        let frame = ready!(body.poll_frame(cx))?;
        data.take_if(|data| (data.len() + frame.data().len()) as u64 > MAX_REPLAY_BYTES);
        if let Some(data) = data {
            data.extend_from_slice(frame.data());
        }
        rest.take_if(|_| frame.is_end());
        Poll::Ready(Ok(frame))
    }))
}
