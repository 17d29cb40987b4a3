//! Runs the files in `cases/`. A line that starts with `# ` names a case, and one with `//` is a
//! comment. Indented lines continue a statement. These are the statements:
//!
//! ```text
//! apply KIND NAME YAML          Sets the spec. Waits for the status of a class, Gateway or route,
//!                               unless its name starts with "foreign".
//! patch KIND NAME YAML          Also `patch-status`.
//! delete KIND NAME
//! get KIND NAME => FACTS        Waits until the object has these facts. See `Facts`.
//! REQUEST => FACTS              Sends it once. See `Request`.
//! until REQUEST => FACTS        Repeats it until a change has taken effect.
//! start REQUEST                 Repeats it in the background, until `stop => FACTS`.
//! ```
//!
//! A request has these additional options: `via=GATEWAY` unless that is `main`, `cert=SECRET` for a
//! client certificate, and `times=N` to tally several responses.

use std::time::{Duration, Instant};

use k8s_openapi::ByteString;
use serde_json::Value;
use skiff_kit::pki::Identity;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::api::{Api, Result};
use super::client::{Request, option};
use super::facts::Facts;

const PAUSE: Duration = Duration::from_millis(25);
/// Once the test has failed, the remaining cases wait less.
const TIMEOUT_AFTER_FAILURE: Duration = Duration::from_secs(4);

pub struct Runner {
    pub api: Api,
    pub failures: Vec<String>,
    /// Kinds and names.
    created: Vec<(String, String)>,
    background: Vec<(oneshot::Sender<()>, JoinHandle<Facts>)>,
}

fn first_word(text: &str) -> (&str, &str) {
    text.trim_start().split_once(char::is_whitespace).unwrap_or((text.trim_start(), ""))
}

impl Runner {
    pub fn new(api: Api) -> Self {
        Self { api, failures: Vec::new(), created: Vec::new(), background: Vec::new() }
    }

    pub async fn run(&mut self, file: &str) {
        let path = format!("tests/gateway/cases/{file}.txt");
        let (text, mut case) = (std::fs::read_to_string(&path).expect(&path), "");
        let mut lines = (1..).zip(text.lines()).peekable();
        while let Some((number, line)) = lines.next() {
            if let Some(name) = line.strip_prefix("# ") {
                case = name;
            } else if !line.is_empty() && !line.starts_with("//") {
                let mut statement = line.to_owned();
                while let Some((_, next)) = lines.next_if(|(_, next)| next.starts_with(' ')) {
                    statement = format!("{statement}\n{next}");
                }
                if let Err(error) = self.execute(&statement).await {
                    self.failures.push(format!("{path}:{number}: {case}\n    {line}\n    {error}"));
                }
            }
        }
    }

    pub fn keep_objects(&mut self) {
        self.created.clear();
    }

    pub async fn delete_objects(&mut self) {
        while let Some((kind, name)) = self.created.pop() {
            self.api.delete(&kind, &name).await.expect("the object exists");
        }
    }

    pub async fn execute(&mut self, statement: &str) -> Result {
        let (command, expected) = statement.split_once("=>").unwrap_or((statement, ""));
        let (verb, arguments) = first_word(command);
        let (kind, rest) = first_word(arguments);
        let (name, yaml) = first_word(rest);
        let object = (kind.to_owned(), name.to_owned());
        let has_expectation =
            !["apply", "patch", "patch-status", "delete", "start"].contains(&verb);
        assert_eq!(has_expectation, !expected.trim().is_empty(), "{statement}");
        match verb {
            "apply" => {
                self.api.apply(kind, name, &serde_saphyr::from_str(yaml)?).await?;
                self.created.retain(|other| *other != object);
                self.created.push(object);
                let has_status = kind.ends_with("Route") || kind.starts_with("Gateway");
                if has_status && !name.starts_with("foreign") {
                    self.wait("current", async || self.object(kind, name).await).await?;
                }
                Ok(())
            }
            "patch" | "patch-status" => {
                let subresource = if verb == "patch" { "" } else { "status" };
                self.api.edit(kind, name, subresource, &serde_saphyr::from_str(yaml)?).await
            }
            "delete" => {
                self.created.retain(|other| *other != object);
                self.api.delete(kind, name).await
            }
            "get" => self.wait(expected, async || self.object(kind, name).await).await,
            "until" => self.wait(expected, async || self.send(arguments).await).await,
            "start" => {
                let (request, (stop, stopped)) =
                    (self.request(arguments).await?, oneshot::channel());
                self.background.push((stop, tokio::spawn(repeat(request, stopped))));
                Ok(())
            }
            "stop" => {
                let (stop, task) = self.background.pop().expect("a request in the background");
                drop(stop);
                Ok(task.await?.check(expected)?)
            }
            _ => Ok(self.send(command).await?.check(expected)?),
        }
    }

    async fn wait(&self, expected: &str, observe: impl AsyncFn() -> Result<Facts>) -> Result {
        let limit =
            if self.failures.is_empty() { skiff_e2e::TIMEOUT } else { TIMEOUT_AFTER_FAILURE };
        let start = Instant::now();
        loop {
            match observe().await.and_then(|facts| Ok(facts.check(expected)?)) {
                Err(_) if start.elapsed() < limit => {
                    tokio::time::sleep(PAUSE + start.elapsed() / 10).await
                }
                result => return result,
            }
        }
    }

    async fn object(&self, kind: &str, name: &str) -> Result<Facts> {
        let mut facts = Facts::default();
        match self.api.get(kind, name).await {
            Ok(object) => facts = Facts::of_object(&object),
            Err(error) => facts.add("error", error),
        }
        Ok(facts)
    }

    pub async fn request(&self, line: &str) -> Result<Request> {
        let gateway = self.api.get("Gateway", option(line, "via").unwrap_or("main")).await?;
        let address = gateway["status"]["addresses"][0]["value"].as_str();
        let address = address.ok_or("the Gateway has no address")?.to_owned();
        let mut identity = None;
        if let Some(name) = option(line, "cert") {
            let data = &self.api.get("Secret", name).await?["data"];
            identity = Some(Identity {
                cert_pem: decode(&data["tls.crt"])?,
                key_pem: decode(&data["tls.key"])?,
            });
        }
        Ok(Request { line: line.into(), address, identity })
    }

    async fn send(&self, line: &str) -> Result<Facts> {
        let (request, mut total) = (self.request(line).await?, Facts::default());
        let Some(times) = option(line, "times") else { return Ok(request.send().await) };
        for _ in 0..times.parse::<usize>()? {
            total.tally(&request.send().await);
        }
        Ok(total)
    }
}

fn decode(base64: &Value) -> Result<String> {
    Ok(String::from_utf8(serde_json::from_value::<ByteString>(base64.clone())?.0)?)
}

/// Ends with a request that starts after the sender is dropped.
async fn repeat(request: Request, mut stopped: oneshot::Receiver<()>) -> Facts {
    let mut total = Facts::default();
    loop {
        let is_last = tokio::time::timeout(Duration::from_millis(2), &mut stopped).await.is_ok();
        total.tally(&request.send().await);
        if is_last {
            return total;
        }
    }
}
