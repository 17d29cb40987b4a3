//! The audit log. `docs/audit.md` describes the settings.
//!
//! Each request has a [`Record`], which evaluates the [`Policy`] and sends one event per stage to
//! the [`Log`]. `server/audit.rs` creates the records of REST and gRPC requests. `registry/audited.rs`
//! adds request and response objects, and creates the records of in-process calls.

mod event;
mod file;
mod policy;
mod record;
mod writer;

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use skiff_kit::metrics::Page;

pub use self::event::ObjectRef;
use self::file::LogFile;
pub use self::file::Rotation;
pub use self::policy::Policy;
pub use self::record::{Origin, Protocol, Record};
use self::writer::Writer;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    Stdout,
    File(PathBuf, Rotation),
}

pub struct Log {
    policy: Policy,
    writer: Writer,
}

impl Log {
    pub fn open(policy: Policy, output: &Output) -> io::Result<Self> {
        let writer = match output {
            Output::Stdout => Writer::start(|line| io::stdout().write_all(line))?,
            Output::File(path, rotation) => {
                let mut file = LogFile::open(path, *rotation, SystemTime::now())?;
                Writer::start(move |line| file.append(line, SystemTime::now()))?
            }
        };
        Ok(Self { policy, writer })
    }

    /// Waits for the queued events to be written, but not for a stalled output.
    pub async fn flush(&self) {
        if tokio::time::timeout(FLUSH_TIMEOUT, self.writer.flush()).await.is_err() {
            tracing::error!("the audit log does not accept writes: queued events may be lost");
        }
    }

    pub fn write_metrics(&self, page: &mut Page) {
        self.writer.write_metrics(page);
    }
}
