//! Sends a view to the page as `{"data": ...}` and `{"error": ...}` messages.

use serde::Serialize;
use serde_json::{Value, json};
use skiff_client::upgraded::Sender;
use skiff_proto::Status;

pub fn error_message(status: &Status) -> Value {
    json!({"error": {"code": status.code, "message": status.message, "details": status.details}})
}

/// Sending waits for a slow page. If the page is gone, the view is dropped by its reader.
pub struct Socket {
    sender: Sender,
    last: String,
}

impl Socket {
    pub fn new(sender: Sender) -> Self {
        Self { sender, last: String::new() }
    }

    /// Skips data that equals the previous message, as `error` does.
    pub async fn send(&mut self, data: impl Serialize) {
        let message = match serde_json::to_string(&data) {
            Ok(data) => format!("{{\"data\":{data}}}"),
            Err(error) => error_message(&Status::internal(error)).to_string(),
        };
        self.send_if_changed(message).await;
    }

    pub async fn error(&mut self, status: &Status) {
        self.send_if_changed(error_message(status).to_string()).await;
    }

    /// For data that adds to the previous messages, and so is never skipped.
    pub async fn append(&mut self, data: impl Serialize) {
        self.last.clear();
        self.send(data).await;
    }

    pub async fn bytes(&self, bytes: &[u8]) {
        let _ = self.sender.send(&[bytes]).await;
    }

    async fn send_if_changed(&mut self, message: String) {
        if message != self.last {
            let _ = self.sender.send_text(message.as_bytes()).await;
            self.last = message;
        }
    }
}
