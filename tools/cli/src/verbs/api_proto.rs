//! `api-proto`: writes the `.proto` files of the gRPC API.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use skiff_kinds::protobuf::typed;

#[derive(Debug, Args)]
pub struct ApiProto {
    /// Directory to write to. It is created if it does not exist.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Go import path of the directory that will hold the generated code, such as example.com/app/gen
    #[arg(long, value_name = "PATH")]
    go_package: Option<String>,
}

impl ApiProto {
    pub fn run(self) -> anyhow::Result<i32> {
        let api = ("skiff/api/v1/api.proto", skiff_proto::grpc::API_PROTO.to_owned());
        let files = typed::descriptors()?.file;
        for (name, mut text) in files.iter().map(|f| (f.name(), typed::source(f))).chain([api]) {
            let directory = name.rsplit_once('/').unwrap_or_default().0;
            if let Some(prefix) = &self.go_package {
                // `skiff/kinds/apps/v1` is the Go package `appsv1`.
                let package =
                    directory.replace("skiff/", "").replace("kinds/", "").replace('/', "");
                text += &format!("\noption go_package = \"{prefix}/{directory};{package}\";\n");
            }
            let path = self.directory.join(name);
            std::fs::create_dir_all(self.directory.join(directory))
                .and_then(|()| std::fs::write(&path, text))
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(0)
    }
}
