//! Reports why the server cannot do its job.

use tokio::sync::watch;

/// One cause of a problem. It clears only the message that it has set.
pub struct Problem {
    shown: watch::Sender<Option<String>>,
    own: Option<String>,
}

impl Problem {
    pub fn new(shown: &watch::Sender<Option<String>>) -> Self {
        Self { shown: shown.clone(), own: None }
    }

    pub fn set(&mut self, message: String) {
        if self.own.as_ref() != Some(&message) {
            tracing::warn!("{message}");
        }
        self.own = Some(message);
        self.shown.send_if_modified(|shown| std::mem::replace(shown, self.own.clone()) != self.own);
    }

    pub fn clear(&mut self) {
        if let Some(own) = self.own.take() {
            self.shown.send_if_modified(|shown| shown.take_if(|shown| *shown == own).is_some());
        }
    }
}
