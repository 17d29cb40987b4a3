//! Simulated time, randomness and processes, made by replacing six functions of the C library.
//!
//! A simulated process is an ordinary tokio runtime. When it would sleep in `epoll_wait`, it
//! returns to the simulation instead, which then knows its next deadline. Only one thread runs at
//! a time, so a run depends on nothing but its seed.

use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_uint, c_void};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU64};
use std::sync::{Arc, Barrier};
use std::task::{Poll, Waker};
use std::time::Duration;

use skiff_store::testing::random::Random;
use tokio::runtime::{Builder, Handle, Runtime};

/// Midnight, so that the time of day in logs is the time since the start.
const WALL_START_MS: i64 = 1_798_761_600_000;
const MONOTONIC_START_MS: i64 = 3_600_000;
/// A process that yields this often without sleeping has used a millisecond.
const YIELDS_PER_MS: u32 = 100;

static ACTIVE: AtomicBool = AtomicBool::new(false);
static NOW_MS: AtomicU64 = AtomicU64::new(0);
/// Of the process that is running.
static WALL_OFFSET_MS: AtomicI64 = AtomicI64::new(0);
static ENTROPY: AtomicU64 = AtomicU64::new(0);
static LAST_EVENTFD: AtomicI32 = AtomicI32::new(0);
/// By file descriptor: whether it wakes a runtime, and whether it was written.
static IS_WAKER: [AtomicBool; 1024] = [const { AtomicBool::new(false) }; 1024];
static IS_WOKEN: [AtomicBool; 1024] = [const { AtomicBool::new(false) }; 1024];
/// Passes control to and from the thread of `skiff_kit::clock`.
static CLOCK_THREAD: Barrier = Barrier::new(2);

thread_local! {
    static RUNNING: RefCell<Option<Waker>> = const { RefCell::new(None) };
    static SLEEP_MS: Cell<Option<c_int>> = const { Cell::new(None) };
    static YIELDS: Cell<u32> = const { Cell::new(0) };
    static IS_BLOCKING_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Call it before the first hash map is created.
pub fn activate(seed: u64) {
    ENTROPY.store(Random::new(seed).next(), SeqCst);
    ACTIVE.store(true, SeqCst);
    skiff_kit::clock::Steps::subscribe();
    CLOCK_THREAD.wait();
}

pub fn now_ms() -> u64 {
    NOW_MS.load(SeqCst)
}

pub fn advance_to(ms: u64) {
    NOW_MS.fetch_max(ms, SeqCst);
}

pub async fn sleep_ms(ms: u64) {
    if ms > 0 {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
}

/// Makes `skiff_kit::clock` detect a step. It has one detector, so all processes are notified.
pub fn report_clock_step() {
    static STEPS: AtomicI64 = AtomicI64::new(1);
    WALL_OFFSET_MS.store(STEPS.fetch_add(1, SeqCst) * 60_000, SeqCst);
    CLOCK_THREAD.wait();
    CLOCK_THREAD.wait();
}

pub struct Process {
    runtime: Runtime,
    waker_fd: usize,
    deadline_ms: u64,
    has_blocking_work: Arc<AtomicBool>,
    blocking_thread: Arc<Barrier>,
}

impl Process {
    pub fn new() -> Self {
        let has_blocking_work = Arc::new(AtomicBool::new(false));
        let blocking_thread = Arc::new(Barrier::new(2));
        let (spawned, start, stop) =
            (has_blocking_work.clone(), blocking_thread.clone(), blocking_thread.clone());
        // A blocking thread waits for its turn, empties the queue and ends.
        let runtime = Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(1)
            .thread_keep_alive(Duration::ZERO)
            .thread_name_fn(move || {
                spawned.store(true, SeqCst);
                "blocking".into()
            })
            .on_thread_start(move || {
                IS_BLOCKING_THREAD.set(true);
                start.wait();
            })
            .on_thread_stop(move || {
                stop.wait();
            })
            .build()
            .expect("a runtime");
        let waker_fd = LAST_EVENTFD.load(SeqCst) as usize;
        IS_WAKER[waker_fd].store(true, SeqCst);
        Self { runtime, waker_fd, deadline_ms: 0, has_blocking_work, blocking_thread }
    }

    pub fn handle(&self) -> &Handle {
        self.runtime.handle()
    }

    /// When it next has work.
    pub fn due_ms(&self) -> u64 {
        // tokio does not write to the waker for a task that is queued between two runs.
        let has_task = self.runtime.metrics().global_queue_depth() > 0;
        if has_task || IS_WOKEN[self.waker_fd].load(SeqCst) { 0 } else { self.deadline_ms }
    }

    /// Runs it until it would sleep.
    pub fn run(&mut self, wall_offset_ms: i64) {
        WALL_OFFSET_MS.store(wall_offset_ms, SeqCst);
        YIELDS.set(0);
        let sleep_ms = self.runtime.block_on(std::future::poll_fn(|context| {
            let sleep_ms = SLEEP_MS.take();
            RUNNING.set(sleep_ms.is_none().then(|| context.waker().clone()));
            sleep_ms.map_or(Poll::Pending, Poll::Ready)
        }));
        self.deadline_ms = u64::try_from(sleep_ms).map_or(u64::MAX, |ms| now_ms() + ms);
        IS_WOKEN[self.waker_fd].store(false, SeqCst);
        if self.has_blocking_work.swap(false, SeqCst) {
            self.blocking_thread.wait();
            self.blocking_thread.wait();
        }
    }

    pub fn kill(self) {
        IS_WAKER[self.waker_fd].store(false, SeqCst);
        self.runtime.shutdown_background();
    }
}

/// Never reports an event: the simulation has no sockets.
#[unsafe(no_mangle)]
extern "C" fn epoll_wait(_: c_int, _: *mut c_void, _: c_int, timeout_ms: c_int) -> c_int {
    let yields = YIELDS.replace(YIELDS.get() + 1);
    if (timeout_ms != 0 || yields >= YIELDS_PER_MS)
        && let Some(waker) = RUNNING.take()
    {
        SLEEP_MS.set(Some(if timeout_ms == 0 { 1 } else { timeout_ms }));
        waker.wake();
    }
    0
}

#[unsafe(no_mangle)]
extern "C" fn eventfd(initial: c_uint, flags: c_int) -> c_int {
    // SAFETY: the call takes no pointer.
    let fd = unsafe { libc::syscall(libc::SYS_eventfd2, initial, flags) } as c_int;
    LAST_EVENTFD.store(fd, SeqCst);
    fd
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: c_int, buffer: *const c_void, len: usize) -> isize {
    if IS_WAKER.get(fd as usize).is_some_and(|is_waker| is_waker.load(SeqCst)) {
        IS_WOKEN[fd as usize].store(true, SeqCst);
        return len as isize;
    }
    // SAFETY: the caller guarantees what the system call requires.
    unsafe { libc::syscall(libc::SYS_write, fd, buffer, len) as isize }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    if !ACTIVE.load(SeqCst) {
        // SAFETY: the caller guarantees what the system call requires.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    }
    let ms = match clock {
        libc::CLOCK_REALTIME => WALL_START_MS + WALL_OFFSET_MS.load(SeqCst) + now_ms() as i64,
        // Its deadline goes to the kernel, and must be in the real past.
        _ if IS_BLOCKING_THREAD.get() => 0,
        _ => MONOTONIC_START_MS + now_ms() as i64,
    };
    // A real clock never rests exactly on a stored time.
    let tv_nsec = ms % 1000 * 1_000_000 + 500_000;
    // SAFETY: the caller passes a valid pointer.
    unsafe { time.write(libc::timespec { tv_sec: ms / 1000, tv_nsec }) };
    0
}

/// Only the clock thread calls this. It waits here for the next step, and gets an expired timer.
#[unsafe(no_mangle)]
extern "C" fn timerfd_settime(fd: c_int, _: c_int, _: *const c_void, _: *mut c_void) -> c_int {
    CLOCK_THREAD.wait();
    CLOCK_THREAD.wait();
    let [it_interval, it_value] = [0, 1].map(|tv_nsec| libc::timespec { tv_sec: 0, tv_nsec });
    let timer = libc::itimerspec { it_interval, it_value };
    // SAFETY: `timer` outlives the call, and the pointer for the old value may be null.
    unsafe { libc::syscall(libc::SYS_timerfd_settime, fd, 0, &raw const timer, 0usize) as c_int }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, len: usize, _: c_uint) -> isize {
    let mut random = Random::new(ENTROPY.fetch_add(1, SeqCst));
    for index in 0..len {
        // SAFETY: the caller guarantees that the buffer has `len` bytes.
        unsafe { buffer.add(index).write(random.next() as u8) };
    }
    len as isize
}
