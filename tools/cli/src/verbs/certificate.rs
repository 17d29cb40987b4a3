//! `certificate approve` and `deny`: what becomes of a CertificateSigningRequest.

use std::time::SystemTime;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use skiff_client::WriteOptions;
use skiff_proto::Timestamp;

use super::files::Files;
use super::objects::{Chosen, Found, outcome};
use crate::connect::{Session, explain, told};
use crate::manifest::text;
use crate::out::outln;
use crate::output::Printing;

/// Tries while others change the request.
const MAX_ATTEMPTS: usize = 10;

#[derive(Debug, Subcommand)]
pub enum Certificate {
    /// Approve requests, so that their certificates are issued
    Approve(Decide),
    /// Deny requests
    Deny(Decide),
}

#[derive(Debug, Args)]
pub struct Decide {
    /// Names of CertificateSigningRequests
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    files: Files,
    /// Update the request even if it already has this decision
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    printing: Printing,
}

/// `Approved`, the condition that rules it out, and kubectl's words.
struct Decision {
    condition: &'static str,
    opposite: &'static str,
    reason: &'static str,
    message: &'static str,
    done: &'static str,
}

const APPROVED: Decision = Decision {
    condition: "Approved",
    opposite: "Denied",
    reason: "KubectlApprove",
    message: "This CSR was approved by kubectl certificate approve.",
    done: "approved",
};

const DENIED: Decision = Decision {
    condition: "Denied",
    opposite: "Approved",
    reason: "KubectlDeny",
    message: "This CSR was denied by kubectl certificate deny.",
    done: "denied",
};

impl Certificate {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        match self {
            Self::Approve(asked) => asked.run(session, &APPROVED).await,
            Self::Deny(asked) => asked.run(session, &DENIED).await,
        }
    }
}

impl Decide {
    async fn run(self, session: &Session, decision: &Decision) -> anyhow::Result<i32> {
        if self.names.is_empty() && self.files.is_empty() {
            anyhow::bail!("one or more CSRs must be specified as <name> or -f <filename>");
        }
        let printer = self.printing.printer()?;
        let mut words = self.names;
        if !words.is_empty() {
            words.insert(0, "certificatesigningrequests".to_owned());
        }
        let chosen = Chosen { files: self.files, ..Chosen::default() };
        let (all, mut errors) = chosen.found(session, &words).await?;
        if all.is_empty() && errors.is_empty() {
            outln!("No resources found");
        }
        for found in all {
            if found.info.kind != "CertificateSigningRequest" {
                let kind = &found.info.kind;
                anyhow::bail!("can only handle CertificateSigningRequest objects, got {kind}");
            }
            match decide(session, &found, decision, self.force).await {
                Ok(object) => printer.report(&found.info, &object, decision.done)?,
                Err(why) => errors.push(why),
            }
        }
        Ok(outcome(&errors))
    }
}

async fn decide(
    session: &Session,
    found: &Found,
    decision: &Decision,
    force: bool,
) -> anyhow::Result<Value> {
    let mut request = found.object.clone();
    let approval = found.target.clone().subresource("approval");
    for attempt in 1.. {
        let Some(decided) = decided(&request, decision, force)? else { return Ok(request) };
        let options = WriteOptions::default();
        match session.api.update(&approval, decided.to_string().into(), &options).await {
            Ok(written) => return Ok(told(written).parse()?),
            Err(status) if status.is_conflict() && attempt < MAX_ATTEMPTS => {
                request = session.api.get(&found.target).await.map_err(explain)?.parse()?;
            }
            Err(status) => return Err(explain(status)),
        }
    }
    Ok(request)
}

/// The request with the decision; `None`: it has it already.
fn decided(request: &Value, decision: &Decision, force: bool) -> anyhow::Result<Option<Value>> {
    let mut decided = request.clone();
    let conditions = &mut decided["status"]["conditions"];
    let mut all = conditions.as_array().cloned().unwrap_or_default();
    if all.iter().any(|one| one["type"] == decision.opposite) {
        let (name, opposite) = (text(request, &["metadata", "name"]), decision.opposite);
        anyhow::bail!("certificate signing request {name:?} is already {opposite}");
    }
    if all.iter().any(|one| one["type"] == decision.condition) && !force {
        return Ok(None);
    }
    all.retain(|one| one["type"] != decision.condition);
    all.push(json!({"type": decision.condition, "status": "True", "reason": decision.reason,
        "message": decision.message, "lastUpdateTime": Timestamp::seconds(SystemTime::now())}));
    *conditions = all.into();
    Ok(Some(decided))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_is_made_once() {
        let new = json!({"metadata": {"name": "jane"}});
        let approved = decided(&new, &APPROVED, false).expect("decides").expect("a change");
        assert_eq!(approved["status"]["conditions"][0]["reason"], "KubectlApprove");
        assert_eq!(decided(&approved, &APPROVED, false).expect("decides"), None);
        let again = decided(&approved, &APPROVED, true).expect("decides").expect("a change");
        assert_eq!(again["status"]["conditions"].as_array().map(Vec::len), Some(1));
        let error = decided(&approved, &DENIED, true).expect_err("refused").to_string();
        assert_eq!(error, "certificate signing request \"jane\" is already Approved");
    }
}
