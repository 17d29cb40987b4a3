//! The sockets, and what connects them.
//!
//! ```text
//! udp thread ──▶ Resolver::answer ──▶ sent at once
//!                   │ not known yet
//!                   ▼
//!                 queue ──▶ a task ──▶ Resolver::resolve ──▶ sent by the same socket
//! tcp connection ─────────────────────▲
//! ```

mod batch;
mod serving;
mod shares;
mod sockets;
mod tcp;
mod udp;

use std::net::SocketAddr;
use std::sync::Arc;

use skiff_kit::panics;
use tokio::sync::{Semaphore, mpsc};

pub use self::serving::Serving;
pub use self::sockets::Sockets;
use crate::cache::Question;
use crate::resolver::{Asked, Resolver, fail};

/// Waiting for a task. What comes above is dropped, and its client asks again.
const QUEUE_JOBS: usize = 1024;
/// At the same time; most of them wait for an upstream.
const MAX_TASKS: usize = 2048;

/// What a UDP thread cannot do itself.
enum Job {
    Answer {
        message: Box<[u8]>,
        from: SocketAddr,
        socket: Arc<std::net::UdpSocket>,
    },
    /// An answer expires soon and is asked for.
    Refresh(Box<Question>),
}

fn queue() -> (mpsc::Sender<Job>, mpsc::Receiver<Job>) {
    mpsc::channel(QUEUE_JOBS)
}

/// Runs the jobs of the UDP threads. Returns when the threads have ended and their jobs are done.
async fn work(resolver: Arc<Resolver>, mut jobs: mpsc::Receiver<Job>) {
    let tasks = Arc::new(Semaphore::new(MAX_TASKS));
    while let Some(job) = jobs.recv().await {
        let Ok(permit) = tasks.clone().acquire_owned().await else { return };
        let resolver = resolver.clone();
        skiff_kit::spawn(async move {
            match job {
                Job::Refresh(question) => resolver.refresh(&question).await,
                Job::Answer { message, from, socket } => {
                    let asked = Asked { client: from.ip(), tcp: false, turn: rand::random() };
                    if let Some(answer) = resolve(&resolver, &message, asked).await {
                        // A client that has gone is no loss.
                        let _ = socket.send_to(&answer, from);
                    }
                }
            }
            drop(permit);
        });
    }
    let _ = tasks.acquire_many(MAX_TASKS as u32).await;
}

/// A question that panics is answered like one that nobody could.
async fn resolve(resolver: &Resolver, message: &[u8], asked: Asked) -> Option<Vec<u8>> {
    let work = async {
        let mut answer = Vec::new();
        resolver.resolve(message, asked, &mut answer).await.then_some(answer)
    };
    let answer = panics::caught(work).await.unwrap_or_else(|panicked| {
        panicked.tell("dns", format_args!("a query from {}", asked.client));
        let mut answer = Vec::new();
        fail(message, &mut answer);
        Some(answer)
    });
    answer.inspect(|answer| resolver.metrics.responded(answer))
}
