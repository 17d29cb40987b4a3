//! The metrics that every Kubernetes component reports about its process.

use std::fs;

use super::{MetricType, Page};
use crate::version;

/// `USER_HZ`, the unit of times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// A value that `/proc` does not provide is omitted.
pub fn write(page: &mut Page) {
    let [major, minor] = version::KUBERNETES;
    let (git_version, platform) = (version::of_kubernetes(), version::platform());
    let labels: [(&str, &str); 5] = [
        ("compiler", "rustc"),
        ("git_version", &git_version),
        ("major", major),
        ("minor", minor),
        ("platform", &platform),
    ];
    page.gauge("kubernetes_build_info", "Always 1. The labels give the version.", &labels, 1);

    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let (stat, status) = (read("/proc/self/stat"), read("/proc/self/status"));
    if let (Some(user), Some(system)) = (stat_seconds(&stat, 14), stat_seconds(&stat, 15)) {
        page.family("process_cpu_seconds_total", "User and system CPU time.", MetricType::Counter)
            .sample(&[], &(user + system));
    }
    let boot = number(&read("/proc/stat"), "btime");
    if let (Some(boot), Some(start)) = (boot, stat_seconds(&stat, 22)) {
        let help = "Start time of the process, in Unix time.";
        page.gauge("process_start_time_seconds", help, &[], boot as f64 + start);
    }
    for (name, help, key) in [
        ("process_resident_memory_bytes", "Resident memory size.", "VmRSS:"),
        ("process_virtual_memory_bytes", "Virtual memory size.", "VmSize:"),
    ] {
        if let Some(kib) = number(&status, key) {
            page.gauge(name, help, &[], kib * 1024);
        }
    }
    if let Ok(descriptors) = fs::read_dir("/proc/self/fd") {
        page.gauge("process_open_fds", "Open file descriptors.", &[], descriptors.count());
    }
    if let Some(limit) = number(&read("/proc/self/limits"), "Max open files") {
        page.gauge("process_max_fds", "Limit of open file descriptors.", &[], limit);
    }
}

/// A time in `/proc/PID/stat`, by its field number in proc(5). Field 2 may contain any character.
fn stat_seconds(stat: &str, field: usize) -> Option<f64> {
    let ticks: f64 = stat.rsplit_once(')')?.1.split_whitespace().nth(field - 3)?.parse().ok()?;
    Some(ticks / TICKS_PER_SECOND)
}

/// The first number on the line that starts with `key`.
fn number(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_this_process() {
        assert_eq!(stat_seconds("7 (a) b) S 1 2 3 4 5 6 7 8 9 10 250 50", 14), Some(2.5));
        let mut page = Page::default();
        write(&mut page);
        let text = page.text();
        assert_eq!(text.lines().filter(|line| line.starts_with("process_")).count(), 6, "{text}");
    }
}
