//! The user's editor: a text goes into a file for the owner's eyes only, and comes back changed.

use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;

use crate::platform;

/// A text that is being edited. Its file stays until `done`, so that no work is lost.
#[derive(Debug)]
pub struct Draft {
    pub path: PathBuf,
    windows: bool,
}

// How texts are given to the editor.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct Editing {
    /// Use CRLF line endings in the file to edit
    #[arg(long, default_value_t = platform::EDITS_WITH_CRLF)]
    windows_line_endings: bool,
}

impl Draft {
    /// `extension` lets the editor know what it is: `yaml`.
    pub fn new(extension: &str, editing: &Editing) -> anyhow::Result<Self> {
        let name =
            format!("{}-edit-{}.{extension}", crate::program(), skiff_kit::tls::random_text(10)?);
        Ok(Self { path: std::env::temp_dir().join(name), windows: editing.windows_line_endings })
    }

    /// What the user makes of the text.
    pub fn edit(&self, text: &str) -> anyhow::Result<String> {
        let told = || format!("write {}", self.path.display());
        let file =
            platform::private_file().write(true).create(true).truncate(true).open(&self.path);
        let given = if self.windows { text.replace('\n', "\r\n") } else { text.to_owned() };
        file.with_context(told)?.write_all(given.as_bytes()).with_context(told)?;
        let editor =
            ["KUBE_EDITOR", "EDITOR"].into_iter().filter_map(|name| std::env::var(name).ok());
        let editor = editor.into_iter().find(|editor| !editor.trim().is_empty());
        let editor = editor.unwrap_or_else(|| platform::DEFAULT_EDITOR.to_owned());
        let status = platform::editor_command(&editor, &self.path)
            .status()
            .with_context(|| format!("run the editor {editor:?}"))?;
        if !status.success() {
            bail!("there was a problem with the editor {editor:?}");
        }
        let text = skiff_kit::text::read(&self.path, skiff_kit::text::Format::Lines);
        text.with_context(|| format!("read {}", self.path.display()))
    }

    pub fn done(self) {
        // It is only a copy.
        let _ = std::fs::remove_file(self.path);
    }
}

/// The text without the lines that are comments.
pub fn without_comments(text: &str) -> String {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.flat_map(|line| [line, "\n"]).collect()
}
