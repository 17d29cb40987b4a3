//! What an ended container left to say: the end of its message file, or of its log where the
//! policy asks for it and it failed. Bounds are upstream's (`kuberuntime_container.go`).

use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};

use skiff_kit::{bounded, edge};

use crate::host::cri_log::{Reader, Selection};
use crate::pod::history::MESSAGE_ANNOTATION;
use crate::ports::ContainerState;

pub const MESSAGE_MAX_BYTES: usize = 4096;
const LOG_TAIL_MAX_BYTES: usize = 2048;
const LOG_TAIL_MAX_LINES: u64 = 80;

/// `logged` returns once all that the container has said is in its log.
pub async fn termination_message(
    state: &ContainerState,
    policy: &str,
    logged: impl Future<Output = ()>,
) -> String {
    let fall_back = policy == "FallbackToLogsOnError" && state.exit_code != Some(0);
    let pod = state.pod.to_string();
    if let Some(file) = state.annotations.get(MESSAGE_ANNOTATION) {
        let path = PathBuf::from(file);
        let read = move || bounded::read_end(&path, MESSAGE_MAX_BYTES);
        match edge::blocking("kubelet", pod.clone(), read).await.flatten() {
            Ok(bytes) if bytes.is_empty() && fall_back => {}
            Ok(bytes) => return text(&bytes, MESSAGE_MAX_BYTES),
            Err(why) if why.kind() == io::ErrorKind::NotFound => {}
            Err(why) => return format!("Error on reading termination log {file}: {why}"),
        }
    }
    if !fall_back {
        return String::new();
    }
    logged.await;
    let log = state.log_path.clone();
    let tail = edge::blocking("kubelet", pod, move || log_tail(&log)).await.flatten();
    tail.unwrap_or_else(|why| format!("Error on reading termination message from logs: {why}"))
}

/// Bytes that are no text become longer as text.
fn text(bytes: &[u8], max_bytes: usize) -> String {
    bounded::end(&String::from_utf8_lossy(bytes), max_bytes).to_owned()
}

fn log_tail(path: &Path) -> io::Result<String> {
    let selection = Selection { tail_lines: Some(LOG_TAIL_MAX_LINES), ..Selection::default() };
    let mut reader = Reader::open(path, &selection)?;
    let mut tail = Vec::new();
    while let Some(lines) = reader.read_lines()? {
        tail.extend_from_slice(&lines);
        let surplus = tail.len().saturating_sub(LOG_TAIL_MAX_BYTES);
        tail.drain(..surplus);
    }
    Ok(text(&tail, LOG_TAIL_MAX_BYTES))
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;
    use std::time::SystemTime;

    use super::*;
    use crate::pod::status::container::share;
    use crate::ports::{Phase, PodRef};

    struct Ended {
        dir: tempfile::TempDir,
        state: ContainerState,
    }

    fn ended(code: i32) -> Ended {
        let dir = tempfile::tempdir().expect("a folder");
        let message = dir.path().join("message").to_string_lossy().into_owned();
        let state = ContainerState {
            id: "c".into(),
            sandbox_id: "s".into(),
            pod: PodRef { namespace: "n".into(), name: "p".into(), uid: "u".into() },
            name: "c".into(),
            attempt: 0,
            phase: Phase::Exited,
            image: String::new(),
            image_id: String::new(),
            created_at: SystemTime::UNIX_EPOCH,
            started_at: None,
            finished_at: None,
            exit_code: Some(code),
            signal: None,
            oom_killed: false,
            ended_with_host: false,
            pid: None,
            log_path: dir.path().join("0.log"),
            annotations: [(MESSAGE_ANNOTATION.to_owned(), message)].into(),
        };
        Ended { dir, state }
    }

    impl Ended {
        fn write(&self, name: &str, text: impl AsRef<[u8]>) {
            std::fs::write(self.dir.path().join(name), text).expect("writes");
        }

        async fn says(&self, policy: &str) -> String {
            termination_message(&self.state, policy, async {}).await
        }
    }

    const FALL_BACK: &str = "FallbackToLogsOnError";

    #[tokio::test]
    async fn of_a_file_the_last_bytes_count() {
        let container = ended(1);
        container.write("message", "x".repeat(5000) + "end");
        let said = container.says("File").await;
        assert_eq!((said.len(), said.ends_with("xend")), (MESSAGE_MAX_BYTES, true));
        container.write("message", "ä".repeat(5000) + "x");
        assert!(container.says("File").await.len() <= MESSAGE_MAX_BYTES);
        container.write("message", [0xff; 5000]);
        assert!(container.says("File").await.len() <= MESSAGE_MAX_BYTES);
    }

    #[tokio::test]
    async fn a_huge_sparse_file_costs_no_more() {
        let container = ended(1);
        let file = std::fs::File::create(container.dir.path().join("message")).expect("a file");
        file.set_len(1 << 40).expect("grows");
        assert_eq!(container.says("File").await.len(), MESSAGE_MAX_BYTES);
    }

    #[tokio::test]
    async fn the_log_speaks_for_one_that_failed_and_wrote_nothing() {
        let line = |n: u32| format!("2024-05-01T10:00:00Z stdout F line {n}\n");
        let failed = ended(1);
        failed.write("0.log", (0..100).map(line).collect::<String>());
        failed.write("message", "");
        let said = failed.says(FALL_BACK).await;
        assert_eq!((said.lines().count(), said.lines().next()), (80, Some("line 20")));
        assert_eq!(failed.says("File").await, "");
        failed.write("message", "own words");
        assert_eq!(failed.says(FALL_BACK).await, "own words");
        let well = ended(0);
        well.write("0.log", line(1));
        assert_eq!(well.says(FALL_BACK).await, "");
    }

    #[tokio::test]
    async fn a_long_last_line_is_told_with_its_end() {
        let failed = ended(1);
        let mut log = "2024-05-01T10:00:00Z stdout F first\n".to_owned();
        for n in 0..200 {
            let piece = format!("{n}").repeat(4000);
            writeln!(log, "2024-05-01T10:00:00Z stdout P {piece}").expect("writes");
        }
        log.push_str("2024-05-01T10:00:00Z stdout P the end");
        failed.write("0.log", log.clone() + "\n");
        let said = failed.says(FALL_BACK).await;
        assert_eq!(said.len(), LOG_TAIL_MAX_BYTES);
        assert!(said.ends_with("199the end"), "{said}");
    }

    #[tokio::test]
    async fn what_the_logger_still_holds_is_waited_for() {
        let failed = ended(1);
        failed.write("0.log", "2024-05-01T10:00:00Z stderr F first\n");
        let logged = async {
            tokio::task::yield_now().await;
            let all =
                "2024-05-01T10:00:00Z stderr F first\n2024-05-01T10:00:00Z stderr P last words\n";
            failed.write("0.log", all);
        };
        let said = termination_message(&failed.state, FALL_BACK, logged).await;
        assert_eq!(said, "first\nlast words");
    }

    #[test]
    fn each_container_of_a_pod_has_its_share() {
        let message = "x".repeat(MESSAGE_MAX_BYTES);
        assert_eq!(share(&message, 1).len(), MESSAGE_MAX_BYTES);
        assert_eq!(share(&message, 3).len(), MESSAGE_MAX_BYTES);
        assert_eq!(share(&message, 12).len(), 1024);
    }
}
