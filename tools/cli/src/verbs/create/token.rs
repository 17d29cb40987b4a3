//! `create token ACCOUNT`: a token by which a program speaks as a service account.

use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};
use skiff_client::{Target, WriteOptions};
use skiff_proto::Status;
use skiff_proto::resource::SERVICE_ACCOUNTS;

use crate::connect::{Session, explain, told};
use crate::duration::GoDuration;
use crate::out::outln;
use crate::output::Printing;

#[derive(Debug, Clone, Args)]
pub struct Token {
    /// Name of the ServiceAccount
    name: String,
    /// Audience of the token. Repeatable [default: the API server]
    #[arg(long)]
    audience: Vec<String>,
    /// Lifetime of the token, such as 10m or 1h30m [default: 1h]
    #[arg(long)]
    duration: Option<GoDuration>,
    /// Invalidate the token when an object of this kind is deleted: Pod, Secret or Node
    #[arg(long, value_name = "KIND", requires = "bound_object_name")]
    bound_object_kind: Option<String>,
    /// Name of the object that the token is bound to
    #[arg(long, value_name = "NAME", requires = "bound_object_kind")]
    bound_object_name: Option<String>,
    /// UID of the object that the token is bound to
    #[arg(long, value_name = "UID", requires = "bound_object_kind")]
    bound_object_uid: Option<String>,
    #[command(flatten)]
    printing: Printing,
}

impl Token {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let mut spec = json!({"audiences": self.audience});
        if let Some(duration) = self.duration {
            spec["expirationSeconds"] = json!(duration.seconds());
        }
        if let Some(kind) = self.bound_object_kind {
            spec["boundObjectRef"] = json!({
                "apiVersion": "v1", "kind": kind, "name": self.bound_object_name,
                "uid": self.bound_object_uid.unwrap_or_default(),
            });
        }
        let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
                             "spec": spec});
        let target = Target::one(&SERVICE_ACCOUNTS, &session.namespace, &self.name);
        let json = Bytes::from(request.to_string());
        let options = WriteOptions::default();
        let made = session.api.create(&target.subresource("token"), json, &options).await;
        let refused = |status: Status| match status.code {
            503 => explain(status),
            _ => anyhow::anyhow!("failed to create token: {}", status.message),
        };
        let answer: Value = told(made.map_err(refused)?).parse()?;
        let printer = self.printing.printer()?;
        match &printer.format {
            Some(format) => printer.document(format, answer)?,
            None => outln!("{}", answer["status"]["token"].as_str().unwrap_or_default()),
        }
        Ok(0)
    }
}
