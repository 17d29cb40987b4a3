//! `skiff image`: the images of this node, through its containerd.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use skiff_cli::out::print;
use skiff_kubelet::ports::Runtime;
use skiff_kubelet::runtime::{Config, Containerd};

#[derive(Debug, Args)]
pub struct ImageArgs {
    #[command(subcommand)]
    command: Image,
    /// Path of the containerd socket
    #[arg(
        long,
        global = true,
        default_value = "/run/skiff/containerd/containerd.sock",
        value_name = "SOCKET"
    )]
    containerd_address: PathBuf,
    /// Data directory of the server or agent
    #[arg(long, global = true, default_value = "/var/lib/skiff", value_name = "DIR")]
    data_dir: PathBuf,
    /// Run directory of the server or agent
    #[arg(long, global = true, default_value = "/run/skiff", value_name = "DIR")]
    run_dir: PathBuf,
}

#[derive(Debug, Subcommand)]
enum Image {
    /// Import images from OCI or Docker archives
    Import {
        /// Archives to import
        #[arg(required = true, value_name = "FILE")]
        archives: Vec<PathBuf>,
    },
    /// List the images on this node
    #[command(alias = "ls")]
    List,
    /// Pull an image from its registry
    Pull {
        /// Image name, such as registry.example/web:2
        image: String,
    },
    /// Remove an image from this node
    #[command(alias = "rm")]
    Remove {
        /// Image name, such as registry.example/web:2
        image: String,
    },
}

pub async fn run(args: ImageArgs) -> anyhow::Result<i32> {
    let config = Config {
        state_dir: args.run_dir,
        data_dir: args.data_dir,
        ..Config::new(&args.containerd_address)
    };
    let runtime = Containerd::connect(config).await.map_err(|error| {
        anyhow::anyhow!(
            "{error}; check that skiff is running on this host, or set --containerd-address"
        )
    })?;
    match args.command {
        Image::Import { archives } => {
            for archive in archives {
                for image in runtime.import(&archive).await? {
                    print(format_args!("imported {}\n", image.reference));
                }
            }
        }
        Image::List => {
            let mut images = runtime.images().await?;
            images.sort_by(|a, b| a.reference.cmp(&b.reference));
            let row = |i: &skiff_kubelet::ports::Image| {
                vec![i.reference.clone(), short(&i.id), mebibytes(i.size_bytes)]
            };
            let rows: Vec<_> = images.iter().map(row).collect();
            let table = skiff_cli::table::layout(&["IMAGE", "ID", "SIZE"], &rows, true);
            print(format_args!("{table}"));
        }
        Image::Pull { image } => {
            eprintln!("pulling {image} ...");
            let image = runtime.pull(&image, None).await?;
            let (id, size) = (short(&image.id), mebibytes(image.size_bytes));
            print(format_args!("pulled {} ({id}, {size})\n", image.reference));
        }
        Image::Remove { image } => {
            runtime.remove_image(&image).await?;
            print(format_args!("removed {image}\n"));
        }
    }
    Ok(0)
}

/// The first twelve digits of a digest.
fn short(digest: &str) -> String {
    digest.strip_prefix("sha256:").unwrap_or(digest).chars().take(12).collect()
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1}MiB", bytes as f64 / f64::from(1 << 20))
}
