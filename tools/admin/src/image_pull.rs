//! `skiff image pull`: runs the pull, and shows its progress on stderr.

use std::io::{IsTerminal, Write, stderr};
use std::time::{Duration, Instant};

use skiff_registry::options::PullProgress;
use tokio::sync::watch;

use crate::image_store::{ImageStore, Pulled};

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
/// Without a terminal, each update is a new line.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

pub async fn pull(runtime: &dyn ImageStore, image: &str) -> anyhow::Result<Pulled> {
    let terminal = stderr().is_terminal();
    let interval = if terminal { REDRAW_INTERVAL } else { LOG_INTERVAL };
    let mut display = Display { terminal, started: Instant::now(), warned: false, drawn: false };
    let progress = watch::Sender::default();
    let mut pull = runtime.pull(image, &progress);
    show(&format!("pulling {image} ...\n"));
    loop {
        let finished = tokio::time::timeout(interval, &mut pull).await;
        let snapshot = progress.borrow().clone();
        display.update(&snapshot);
        if let Ok(result) = finished {
            if display.drawn {
                show("\n");
            }
            if let Ok(Pulled { warning: Some(warning), .. }) = &result {
                show(&format!("warning: {warning}\n"));
            }
            return result;
        }
    }
}

struct Display {
    terminal: bool,
    started: Instant,
    warned: bool,
    /// The cursor is at the end of a progress line.
    drawn: bool,
}

impl Display {
    fn update(&mut self, progress: &PullProgress) {
        if !self.warned {
            progress.warnings.iter().for_each(|warning| show(&format!("warning: {warning}\n")));
            self.warned = !progress.warnings.is_empty();
        }
        if progress.layers.is_empty() {
            return;
        }
        let line = summary(progress, self.started.elapsed());
        show(&if self.terminal { format!("\r{line}\x1b[K") } else { format!("{line}\n") });
        self.drawn = self.terminal;
    }
}

/// A closed stderr must not fail the pull.
fn show(text: &str) {
    let _ = stderr().write_all(text.as_bytes());
}

fn summary(progress: &PullProgress, elapsed: Duration) -> String {
    let layers = &progress.layers;
    let mebibytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let total: f64 = layers.iter().map(|layer| mebibytes(layer.size_bytes)).sum();
    let downloaded: f64 = layers.iter().map(|layer| mebibytes(layer.downloaded_bytes)).sum();
    let unpacked = layers.iter().filter(|layer| layer.unpacked).count();
    format!(
        "downloaded {downloaded:.1} of {total:.1} MiB, unpacked {unpacked} of {} layers, {:.1} s",
        layers.len(),
        elapsed.as_secs_f64()
    )
}
