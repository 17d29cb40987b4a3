//! `--raw`: one request to a path of the server, and its answer as it comes.

use std::io::Read;

use anyhow::{Context, ensure};
use bytes::Bytes;
use skiff_client::rest::Rest;

use super::files::Files;
use crate::Verb;
use crate::connect::{explain, warn};
use crate::out;

/// Of a file or of stdin.
const MAX_BODY_BYTES: u64 = 64 << 20;

#[derive(Debug)]
pub struct Request<'a> {
    method: &'static str,
    path: &'a str,
    /// A file, or `-` for stdin.
    body: Option<&'a str>,
}

impl<'a> Request<'a> {
    /// What a verb with `--raw` asks for; `None`: it has no such flag.
    pub fn of(verb: &'a Verb) -> anyhow::Result<Option<Self>> {
        match verb {
            Verb::Get(get) => Ok(get.raw().map(|path| Self { method: "GET", path, body: None })),
            Verb::Create(create) => create.raw(),
            Verb::Replace(replace) => replace.raw(),
            Verb::Delete(delete) => delete.raw(),
            _ => Ok(None),
        }
    }

    pub fn with(
        method: &'static str,
        path: &'a str,
        files: &'a Files,
        output: Option<&str>,
    ) -> anyhow::Result<Self> {
        let body = files.filename.first().map(String::as_str);
        let is_url = |file: &str| file.starts_with("http://") || file.starts_with("https://");
        ensure!(files.filename.len() < 2, "--raw can only use a single local file or stdin");
        ensure!(!body.is_some_and(is_url), "--raw cannot read from a url");
        ensure!(!files.recursive, "--raw and --recursive are mutually exclusive");
        ensure!(output.is_none(), "--raw and --output are mutually exclusive");
        Ok(Self { method, path, body })
    }

    /// The same for what makes no sense without a file.
    pub fn with_body(
        method: &'static str,
        path: &'a str,
        files: &'a Files,
        output: Option<&str>,
    ) -> anyhow::Result<Self> {
        let request = Self::with(method, path, files, output)?;
        ensure!(request.body.is_some(), "--raw can only use a single local file or stdin");
        Ok(request)
    }

    pub async fn send(&self, rest: &Rest) -> anyhow::Result<i32> {
        let body = match self.body {
            None => Bytes::new(),
            Some(file) => read(file).with_context(|| format!("read {file}"))?.into(),
        };
        let content = if body.is_empty() { "" } else { "application/json" };
        let answer = rest.send(self.method, self.path, content, body).await.map_err(explain)?;
        answer.warnings.iter().for_each(|warning| warn(warning));
        let mut answer = answer.checked().await.map_err(explain)?;
        while let Some(chunk) = answer.chunk().await {
            out::bytes(&chunk.map_err(explain)?);
        }
        Ok(0)
    }
}

/// The request is sent as it is: kubectl passes over `--dry-run` here, and does the deed.
pub fn refuse_dry_run(is_dry: bool) -> anyhow::Result<()> {
    ensure!(!is_dry, "--raw and --dry-run are mutually exclusive");
    Ok(())
}

fn read(file: &str) -> std::io::Result<Vec<u8>> {
    let mut body = Vec::new();
    match file {
        "-" => std::io::stdin().lock().take(MAX_BODY_BYTES).read_to_end(&mut body)?,
        file => std::fs::File::open(file)?.take(MAX_BODY_BYTES).read_to_end(&mut body)?,
    };
    Ok(body)
}
