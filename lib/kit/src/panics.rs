//! A panic ends the work on one object, never the process.
//!
//! Every place that works on an object which somebody else wrote (a reconcile, a pod, a request,
//! a probe) does so within `catch` or `caught`, and treats `Panicked` as it treats an error: told
//! with the object, backed off, tried again. The counter is for `/metrics`.
//!
//! A panic outside of these goes to the hook that was there before, as ever.

use std::any::Any;
use std::backtrace::Backtrace;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::pin::Pin;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

static CAUGHT: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// How many `catch` are on this thread's stack.
    static DEPTH: Cell<usize> = const { Cell::new(0) };
    /// Where the panic that is being unwound began.
    static ORIGIN: RefCell<Option<Origin>> = const { RefCell::new(None) };
}

struct Origin {
    place: String,
    backtrace: String,
}

/// A panic that was caught.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Panicked {
    /// What `panic!` was given.
    pub message: String,
    /// `file:line:column`
    pub place: String,
    pub backtrace: String,
}

impl fmt::Display for Panicked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "internal error (a panic at {}): {}", self.place, self.message)
    }
}

impl std::error::Error for Panicked {}

impl Panicked {
    /// One line in the log with the backtrace: `part` was at work on `object`.
    pub fn tell(&self, part: &str, object: impl fmt::Display) {
        tracing::error!(
            part,
            %object,
            "panic at {}: {}\n{}",
            self.place,
            self.message,
            self.backtrace
        );
    }
}

/// How many panics were caught since the start of the process.
pub fn count() -> u64 {
    CAUGHT.load(Ordering::Relaxed)
}

/// Runs `work`. What it has changed when it panics stays changed: hand in nothing that must be
/// whole afterwards, or throw it away.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    // What does not depend on `work` is compiled once, not at every caller.
    enter();
    let outcome = catch_unwind(AssertUnwindSafe(work));
    leave();
    outcome.map_err(panicked)
}

fn enter() {
    static HOOK: Once = Once::new();
    HOOK.call_once(install);
    DEPTH.set(DEPTH.get() + 1);
}

fn leave() {
    DEPTH.set(DEPTH.get() - 1);
}

fn panicked(payload: Box<dyn Any + Send>) -> Panicked {
    CAUGHT.fetch_add(1, Ordering::Relaxed);
    let origin = ORIGIN.take();
    let (place, backtrace) =
        origin.map_or_else(Default::default, |origin| (origin.place, origin.backtrace));
    Panicked { message: message(&*payload), place, backtrace }
}

/// The same for a future: each poll of `work` is within `catch`. The type depends on the outcome
/// alone, so that what holds such a future, a task above all, is compiled once for many.
pub fn caught<'a, T>(work: impl Future<Output = T> + Send + 'a) -> Caught<Boxed<'a, T>> {
    Caught { work: Some(Box::pin(work)) }
}

/// The same without an allocation, for what is done very often or stays on its thread. What a
/// panic leaves of `work` is dropped by the caller.
pub fn caught_in_place<F: Future>(work: Pin<&mut F>) -> Caught<Pin<&mut F>> {
    Caught { work: Some(work) }
}

/// A panic for drills, in debug builds alone: `SKIFF_DRILL_PANIC=PART:OBJECT,…` panics wherever
/// `part` is at work on `object` (`*` stands for every object).
pub fn drill(part: &str, object: impl fmt::Display) {
    #[cfg(debug_assertions)]
    {
        use std::sync::OnceLock;
        static WANTED: OnceLock<Vec<(String, String)>> = OnceLock::new();
        let wanted = WANTED.get_or_init(|| {
            let value = std::env::var("SKIFF_DRILL_PANIC").unwrap_or_default();
            let drills = value.split(',').filter_map(|drill| drill.split_once(':'));
            drills.map(|(part, object)| (part.to_owned(), object.to_owned())).collect()
        });
        for (_, wanted) in wanted.iter().filter(|(wanted, _)| wanted == part) {
            if wanted == "*" || *wanted == object.to_string() {
                panic!("drill: {part} at {object}");
            }
        }
    }
    #[cfg(not(debug_assertions))]
    let _ = (part, object);
}

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A future whose panics are errors.
#[must_use]
pub struct Caught<F> {
    /// `None` after a panic: such a future must not be polled again.
    work: Option<F>,
}

impl<F: Future + Unpin> Future for Caught<F> {
    type Output = Result<F::Output, Panicked>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(work) = self.work.as_mut() else { return Poll::Pending };
        match catch(|| Pin::new(work).poll(cx)) {
            Ok(poll) => poll.map(Ok),
            Err(panicked) => {
                // Its destructor may panic as well.
                if let Some(work) = self.work.take() {
                    drop(catch(|| drop(work)));
                }
                Poll::Ready(Err(panicked))
            }
        }
    }
}

fn install() {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if DEPTH.get() == 0 {
            return before(info);
        }
        ORIGIN.set(Some(origin(info)));
    }));
}

fn origin(info: &PanicHookInfo<'_>) -> Origin {
    let place = info.location().map_or_else(|| "an unknown place".to_owned(), ToString::to_string);
    Origin { place, backtrace: Backtrace::force_capture().to_string() }
}

fn message(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without a message".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_what_and_where() {
        let panicked = catch(|| panic!("no {}", "order")).expect_err("panics");
        assert_eq!(panicked.message, "no order");
        assert!(panicked.place.contains("panics.rs:"), "{}", panicked.place);
        assert!(panicked.to_string().ends_with("no order"), "{panicked}");
        assert!(!panicked.backtrace.is_empty());
        assert_eq!(catch(|| 7), Ok(7));
    }

    #[test]
    fn one_within_another_is_the_inner_ones() {
        let outer = catch(|| catch(|| panic!("inner")).expect_err("panics").message);
        assert_eq!(outer.as_deref(), Ok("inner"));
    }

    #[tokio::test]
    async fn a_future_that_panics_after_a_wait_is_an_error() {
        let before = count();
        let work = async {
            tokio::task::yield_now().await;
            let list: Vec<u8> = Vec::new();
            list[std::hint::black_box(0)]
        };
        let panicked = caught(work).await.expect_err("panics");
        assert!(panicked.message.contains("out of bounds"), "{panicked}");
        assert_eq!(caught(async { 1 }).await, Ok(1));
        let work = std::pin::pin!(async { panic!("in place") });
        let panicked: Result<(), _> = caught_in_place(work).await;
        assert_eq!(panicked.expect_err("panics").message, "in place");
        assert!(count() > before);
    }

    #[tokio::test]
    async fn a_destructor_that_panics_too_does_no_more_harm() {
        struct Bad;
        impl Drop for Bad {
            fn drop(&mut self) {
                if !std::thread::panicking() {
                    panic!("drop");
                }
            }
        }
        let work = async {
            let _bad = Bad;
            panic!("work");
        };
        let panicked: Result<(), _> = caught(work).await;
        assert_eq!(panicked.expect_err("panics").message, "work");
    }
}
