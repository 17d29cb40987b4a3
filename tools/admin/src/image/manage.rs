//! Listing, pinning and removing the images of the local node.

use clap::Args;
use serde_json::json;
use skiff_cli::out::{print, tell};
use skiff_registry::stored::{ListedImage, short_id};

use super::{Format, mebibytes};
use crate::image_store::ImageStore;

#[derive(Debug, Args)]
pub struct PruneArgs {
    /// Also remove pinned images. Imported images cannot be pulled again
    #[arg(long)]
    include_pinned: bool,
    /// Print the images that would be removed, and remove nothing
    #[arg(long)]
    dry_run: bool,
}

pub async fn list(runtime: &dyn ImageStore, format: Option<Format>) -> anyhow::Result<()> {
    let images = runtime.list().await?;
    print_list(images.iter().map(|image| (None, image)).collect(), false, format);
    Ok(())
}

/// Prints images with their nodes.
pub fn print_list(
    images: Vec<(Option<&str>, &ListedImage)>,
    has_nodes: bool,
    format: Option<Format>,
) {
    if format.is_some() {
        let items = images.iter().map(|(node, image)| {
            let mut item = json!(image);
            if let Some(node) = node {
                item["node"] = json!(node);
            }
            item
        });
        return print(format_args!("{:#}\n", items.collect::<serde_json::Value>()));
    }
    let rows = images.iter().map(|(node, image)| {
        let flags = [image.pinned, image.in_use].map(|flag| if flag { "yes" } else { "no" });
        let name = image.name.escape_debug().to_string();
        let cells = [name, short_id(&image.id), mebibytes(image.size_bytes)].into_iter();
        cells.chain(flags.into_iter().chain(*node).map(str::to_owned)).collect()
    });
    let header = ["IMAGE", "ID", "SIZE", "PINNED", "IN-USE", "NODE"];
    let header = &header[..header.len() - usize::from(!has_nodes)];
    print(format_args!("{}", skiff_cli::table::layout(header, &rows.collect::<Vec<_>>(), true)));
}

/// Returns the exit code. A name that the node does not have is not a failure.
pub async fn remove(runtime: &dyn ImageStore, names: &[String]) -> i32 {
    let mut code = 0;
    for name in names {
        match runtime.remove(name).await {
            Ok(false) => tell(format_args!("{name} is not on this node\n")),
            result => code |= report("removed", name, result.map(drop)),
        }
    }
    code
}

/// Returns the exit code.
pub async fn set_pinned(runtime: &dyn ImageStore, names: &[String], pin: bool) -> i32 {
    let mut code = 0;
    for name in names {
        let action = if pin { "pinned" } else { "unpinned" };
        code |= report(action, name, runtime.set_pinned(name, pin).await);
    }
    code
}

/// Returns the exit code.
pub async fn prune(runtime: &dyn ImageStore, args: &PruneArgs) -> anyhow::Result<i32> {
    let before = runtime.available_bytes().await?;
    let mut images = runtime.stored().await?;
    images.sort_by(|a, b| a.names.cmp(&b.names));
    let (mut code, mut pinned) = (0, 0);
    for image in images.iter().filter(|image| !image.in_use) {
        let names = image.names.join(", ");
        if image.pinned && !args.include_pinned {
            pinned += 1;
        } else if args.dry_run {
            print(format_args!("would remove {names}\n"));
        } else {
            match runtime.remove_unused(image).await {
                Ok(false) => {}
                result => code |= report("removed", &names, result.map(drop)),
            }
        }
    }
    if !args.dry_run {
        runtime.remove_partial_pulls().await?;
        let after = runtime.available_bytes().await?;
        print(format_args!("freed {}\n", mebibytes(after.saturating_sub(before))));
    }
    if pinned > 0 {
        tell(format_args!(
            "unused pinned images kept: {pinned}; add --include-pinned to remove them\n"
        ));
    }
    Ok(code)
}

/// Prints the outcome for one image, and returns its exit code.
fn report(action: &str, name: &str, result: anyhow::Result<()>) -> i32 {
    match &result {
        Ok(()) => print(format_args!("{action} {name}\n")),
        Err(error) => tell(format_args!("error: {error}\n")),
    }
    i32::from(result.is_err())
}
