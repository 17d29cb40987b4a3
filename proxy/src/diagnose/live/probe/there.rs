//! The other end of a probe: an endpoint's node hears what its kernel does with what another node sends.
//!
//! It is asked twice: before the probe is sent it begins to listen, and afterwards it tells what it has heard.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skiff_proto::model::TracedStep;

use super::kernel::{Listener, Meant};
use crate::model::Protocol;
use crate::model::settings::Family;

/// Nobody asks later than this.
const LIFETIME: Duration = Duration::from_secs(5);
const MOST_LISTENERS: usize = 16;

static LISTENERS: Mutex<BTreeMap<u32, Listener>> = Mutex::new(BTreeMap::new());
static NEXT: AtomicU32 = AtomicU32::new(1);

fn listeners() -> MutexGuard<'static, BTreeMap<u32, Listener>> {
    LISTENERS.lock()
}

/// Returns the number by which [`heard`] finds what was heard.
pub fn listen(protocol: Protocol, family: Family) -> io::Result<u32> {
    if listeners().len() >= MOST_LISTENERS {
        return Err(io::Error::other("too many probes at once"));
    }
    let listener = Listener::open(protocol, Meant::Marked(family))?;
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    listeners().insert(number, listener);
    thread::Builder::new().name("probe-end".into()).spawn(move || {
        thread::sleep(LIFETIME);
        drop(listeners().remove(&number));
    })?;
    Ok(number)
}

/// The rules that the probe has passed here; the listener ends.
pub fn heard(number: u32) -> io::Result<Vec<TracedStep>> {
    let listener = listeners().remove(&number);
    let listener =
        listener.ok_or_else(|| io::Error::other("the probe listener no longer exists"))?;
    Ok(listener.heard().steps)
}
