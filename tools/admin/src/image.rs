//! `skiff image`: the images of this node, through its containerd. `upload` and `remote` reach
//! other nodes.

mod engine;
mod layers;
mod manage;
mod remote;
mod upload;

use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
pub use skiff_backup::volumes::format_bytes;
use skiff_cli::out::{print, tell};
use skiff_registry::stored::short_id;

use self::remote::NodeArgs;
use crate::image_store::{Runtime, Settings};
use crate::node_dirs::NodeDirArgs;
pub use crate::output::Format;
use crate::registries::RegistryArgs;

const DEFAULT_SOCKET: &str = "/run/skiff/containerd/containerd.sock";
const STDIN: &str = "-";

#[derive(Debug, Args)]
pub struct ImageArgs {
    #[command(subcommand)]
    command: Image,
    /// Path of the containerd socket [default: <run-dir>/containerd/containerd.sock]
    #[arg(long, global = true, value_name = "SOCKET")]
    containerd_address: Option<PathBuf>,
    #[command(flatten)]
    dirs: NodeDirArgs,
}

#[derive(Debug, Subcommand)]
enum Image {
    /// Import images from archives, Docker or Podman, on this node or on nodes of the cluster
    Import {
        /// Archives to import (tar, plain or compressed with gzip, zstd or xz), - for standard input,
        /// or names of images in Docker or Podman
        #[arg(default_value = STDIN, value_name = "FILE")]
        archives: Vec<PathBuf>,
        #[command(flatten)]
        nodes: NodeArgs,
        /// Allow garbage collection to remove the images when they are unused
        #[arg(long)]
        no_pin: bool,
    },
    /// List the images on this node, or on nodes of the cluster
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        nodes: NodeArgs,
        /// Output format
        #[arg(short, long, value_name = "FORMAT")]
        output: Option<Format>,
    },
    /// Pull an image from its registry
    Pull {
        /// Image name, such as registry.example/web:2
        image: String,
        #[command(flatten)]
        registries: RegistryArgs,
    },
    /// Remove images from this node, or from nodes of the cluster
    #[command(aliases = ["rm", "delete"])]
    Remove {
        #[command(flatten)]
        names: Names,
        #[command(flatten)]
        nodes: NodeArgs,
    },
    /// Remove the images on this node that are neither in use nor pinned
    Prune(manage::PruneArgs),
    /// Protect images on this node from garbage collection
    Pin(Names),
    /// Allow garbage collection to remove images on this node
    Unpin(Names),
}

#[derive(Debug, Args)]
struct Names {
    /// Image names, such as registry.example/web:2, or IDs
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
}

/// In a local cluster, `import`, `list` and `remove` act on all nodes.
pub async fn run(
    global: &skiff_cli::Global,
    args: ImageArgs,
    is_local_cluster: bool,
    runtime: &dyn Runtime,
) -> anyhow::Result<i32> {
    if let Image::Import { archives, .. } = &args.command {
        anyhow::ensure!(
            !archives.contains(&STDIN.into()) || !std::io::stdin().is_terminal(),
            "name an archive, or pipe one in, such as the output of `docker save IMAGE`"
        );
    }
    if let Image::Import { nodes, .. } | Image::List { nodes, .. } | Image::Remove { nodes, .. } =
        &args.command
        && (nodes.is_set() || is_local_cluster)
    {
        anyhow::ensure!(
            args.containerd_address.as_ref().is_none_or(|path| path == Path::new(DEFAULT_SOCKET)),
            "--containerd-address cannot be used with --all-nodes, --node or --selector"
        );
        let request = async {
            match &args.command {
                Image::Import { archives, no_pin, .. } => {
                    upload::import(global, nodes, archives, !no_pin).await
                }
                Image::List { output, .. } => remote::list(global, nodes, *output).await,
                Image::Remove { names, .. } => remote::remove(global, nodes, &names.images).await,
                _ => Ok(0),
            }
        };
        let limit = global.request_timeout.and_then(|limit| limit.positive());
        return match limit.filter(|limit| !limit.is_zero()) {
            Some(limit) => {
                tokio::time::timeout(limit, request).await.context("--request-timeout expired")?
            }
            None => request.await,
        };
    }
    let data_dir = args.dirs.data_dir();
    let run_dir = args.dirs.run_dir();
    let socket = args.containerd_address;
    if socket.is_none() {
        args.dirs.check_same_node()?;
    }
    let hint = match args.command {
        Image::Import { .. } => ". To import through the API server, add --all-nodes or --node",
        Image::List { .. } | Image::Remove { .. } => ". For other nodes, add --all-nodes or --node",
        _ => "",
    };
    let pull = match &args.command {
        Image::Pull { registries, .. } => registries.clone().or_published(&run_dir),
        _ => RegistryArgs::default(),
    };
    let settings = Settings { socket, data_dir, run_dir, pull: pull.pull_options() };
    let runtime = &*runtime.connect(settings).await.map_err(|error| {
        anyhow::anyhow!(
            "{error}; check that skiff is running on this host, or set --containerd-address{hint}"
        )
    })?;
    match args.command {
        Image::Import { archives, no_pin, .. } => {
            for mut path in archives {
                let content: Option<Box<dyn Read + Send>> = match engine::image_name(&path) {
                    Some(name) => Some(Box::new(engine::save(&name)?)),
                    None if path == Path::new(STDIN) => {
                        path = "stdin".into();
                        Some(Box::new(std::io::stdin()))
                    }
                    None => None,
                };
                for name in runtime.import(path, content, !no_pin).await? {
                    print(format_args!("imported {name}\n"));
                    warn_if_latest(&name);
                }
            }
        }
        Image::List { output, .. } => manage::list(runtime, output).await?,
        Image::Pull { image, .. } => {
            if let Some(warning) = pull.missing_file() {
                eprintln!("warning: {warning}");
            }
            let image = crate::image_pull::pull(runtime, &image).await?;
            let (id, size) = (short_id(&image.id), mebibytes(image.size_bytes));
            print(format_args!("pulled {} ({id}, {size})\n", image.reference));
        }
        Image::Remove { names, .. } => return Ok(manage::remove(runtime, &names.images).await),
        Image::Prune(args) => return manage::prune(runtime, &args).await,
        Image::Pin(names) => return Ok(manage::set_pinned(runtime, &names.images, true).await),
        Image::Unpin(names) => return Ok(manage::set_pinned(runtime, &names.images, false).await),
    }
    Ok(0)
}

fn warn_if_latest(name: &str) {
    if name.ends_with(":latest") {
        tell(format_args!(
            "warning: by default, pods pull {} from its registry, because its tag is latest: set imagePullPolicy: IfNotPresent, or use another tag\n",
            name.escape_debug()
        ));
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1}MiB", bytes as f64 / f64::from(1 << 20))
}
