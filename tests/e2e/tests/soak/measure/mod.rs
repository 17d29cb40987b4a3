//! Counts what the cluster holds. Each count has its limit beside the code that reads it.

mod api;
pub mod files;
mod host;
mod processes;
mod store;

pub use processes::ThreadPeak;

use super::judge::Sample;
use super::lab::Lab;
use super::plan::Plan;

pub fn sample(lab: &Lab, plan: &Plan) -> Result<Sample, String> {
    let mut sample = Sample::default();
    for node in lab.nodes() {
        processes::count(&mut sample, lab, node, plan)?;
        // Before the files: containerd 2 creates one when its `ctr` first connects.
        host::count(&mut sample, node)?;
        files::count(&mut sample, node);
    }
    api::count(&mut sample, lab)?;
    store::count(&mut sample, lab)?;
    Ok(sample)
}

/// The counts that vary between batches, for the progress report.
pub fn summary(sample: &Sample) -> String {
    let counts = sample.0.iter().filter(|(name, _)| {
        name.ends_with(processes::MEMORY) || name.ends_with(processes::PEAK_THREADS)
    });
    counts.map(|(name, count)| format!("{name}: {}", count.value)).collect::<Vec<_>>().join(", ")
}
