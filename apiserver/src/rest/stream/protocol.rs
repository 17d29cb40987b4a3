//! The versions of the protocol of exec and attach, and how they differ. Pure.

/// Best first. The empty name is for a client that offers none, and means version 1.
pub const OVER_WEB_SOCKET: &[&str] = &[
    "v5.channel.k8s.io",
    "v4.channel.k8s.io",
    "v4.base64.channel.k8s.io",
    "channel.k8s.io",
    "base64.channel.k8s.io",
    "",
];
pub const OVER_SPDY: &[&str] =
    &["v4.channel.k8s.io", "v3.channel.k8s.io", "v2.channel.k8s.io", "channel.k8s.io"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Protocol {
    version: u8,
    /// Messages are text: the channel as a digit, then the data in base64.
    pub base64: bool,
}

impl Protocol {
    pub fn named(name: &str) -> Self {
        let version = match name.as_bytes() {
            [b'v', digit @ b'0'..=b'9', ..] => digit - b'0',
            _ => 1,
        };
        Self { version, base64: name.ends_with("base64.channel.k8s.io") }
    }

    /// Whether a SPDY client with a terminal opens a stream for its size.
    pub fn has_resize_stream(self) -> bool {
        self.version >= 3
    }

    /// What the error channel carries at the end. Before version 4 that is only the message of a
    /// failure.
    pub fn encode_status(self, status: &serde_json::Value) -> String {
        match self.version {
            4.. => status.to_string(),
            _ => status["message"].as_str().unwrap_or_default().to_owned(),
        }
    }
}
