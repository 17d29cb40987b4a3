//! `/livez`, `/readyz` and `/metrics` of a part that runs alone: for probes and monitors, so without certificate, and
//! on loopback unless it is told otherwise. The metrics are counts, and name no object.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};

const MAX_REQUEST_BYTES: usize = 4 << 10;
/// For a request, its answer included.
const PATIENCE: Duration = Duration::from_secs(5);
const MAX_CONNECTIONS: usize = 16;
/// As when no more files can be opened.
const PAUSE: Duration = Duration::from_millis(100);

/// Serves for as long as it is polled. `left` is how many parts are not ready yet.
pub async fn serve(listener: TcpListener, left: watch::Receiver<usize>) {
    let room = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(place) = room.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                let left = left.clone();
                skiff_kit::spawn(async move {
                    // Whoever asks too slowly, or goes away, gets nothing.
                    let _ = tokio::time::timeout(PATIENCE, answer(stream, &left)).await;
                    drop(place);
                });
            }
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

async fn answer(mut stream: TcpStream, left: &watch::Receiver<usize>) -> std::io::Result<()> {
    let (mut request, mut piece) = (Vec::new(), [0; 1024]);
    while !request.windows(4).any(|end| end == b"\r\n\r\n") {
        let read = stream.read(&mut piece).await?;
        if read == 0 || request.len() + read > MAX_REQUEST_BYTES {
            return Ok(());
        }
        request.extend_from_slice(&piece[..read]);
    }
    let (status, text) = respond(&request, *left.borrow());
    let head = "Content-Type: text/plain; charset=utf-8\r\nConnection: close";
    let answer =
        format!("HTTP/1.1 {status}\r\n{head}\r\nContent-Length: {}\r\n\r\n{text}", text.len());
    stream.write_all(answer.as_bytes()).await?;
    stream.shutdown().await
}

fn respond(request: &[u8], left: usize) -> (&'static str, String) {
    let text = String::from_utf8_lossy(request);
    let mut words = text.split_whitespace();
    let (method, target) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    if method != "GET" {
        return ("405 Method Not Allowed", "only GET is supported".into());
    }
    match (target.split('?').next().unwrap_or_default(), left) {
        ("/livez" | "/healthz", _) | ("/readyz", 0) => ("200 OK", "ok".into()),
        ("/readyz", left) => ("503 Service Unavailable", format!("components not ready: {left}")),
        ("/metrics", _) => {
            let mut page = skiff_kit::metrics::Page::default();
            skiff_kit::metrics::process::write(&mut page);
            ("200 OK", page.text() + &skiff_kit::metrics::text())
        }
        _ => ("404 Not Found", "not found: the endpoints are /livez, /readyz and /metrics".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_from_the_start_and_ready_when_all_is() {
        let asked =
            |line: &str, left| respond(format!("{line} HTTP/1.1\r\n\r\n").as_bytes(), left).0;
        assert_eq!(asked("GET /livez", 2), "200 OK");
        assert_eq!(asked("GET /readyz", 2), "503 Service Unavailable");
        assert_eq!(asked("GET /readyz?verbose", 0), "200 OK");
        assert_eq!(asked("GET /metrics", 2), "200 OK");
        assert_eq!(asked("GET /pods", 0), "404 Not Found");
        assert_eq!(asked("POST /readyz", 0), "405 Method Not Allowed");
        assert_eq!(respond(b"\xff\r\n\r\n", 0).0, "405 Method Not Allowed");
    }

    #[tokio::test]
    async fn a_probe_is_answered_over_a_socket() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = listener.local_addr().expect("an address");
        let (_, left) = watch::channel(0);
        tokio::spawn(serve(listener, left));
        let mut stream = TcpStream::connect(address).await.expect("connects");
        stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("asks");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("an answer");
        assert!(
            answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.ends_with("\r\n\r\nok"),
            "{answer}"
        );
    }
}
