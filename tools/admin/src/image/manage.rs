//! Listing, pinning and removing the images of the local node.

use clap::Args;
use skiff_cli::out::{print, tell};
use skiff_kubelet::ports::image_store::ImageStore;
use skiff_kubelet::ports::{Image, Runtime, RuntimeError};
use skiff_kubelet::runtime::Containerd;

use super::{mebibytes, short};

#[derive(Debug, Args)]
pub struct PruneArgs {
    /// Also remove pinned images. Imported images cannot be pulled again
    #[arg(long)]
    include_pinned: bool,
    /// Print the images that would be removed, and remove nothing
    #[arg(long)]
    dry_run: bool,
}

pub async fn list(runtime: &Containerd) -> anyhow::Result<()> {
    let mut images = runtime.images().await?;
    images.sort_by(|a, b| a.reference.cmp(&b.reference));
    let stored = runtime.stored_images().await?;
    let row = |image: &Image| {
        let stored = stored.iter().find(|stored| stored.id == image.id);
        let flags = stored.map(|stored| [stored.pinned, stored.in_use]).unwrap_or_default();
        let [pinned, in_use] = flags.map(|flag| if flag { "yes" } else { "no" }.to_owned());
        vec![image.reference.clone(), short(&image.id), mebibytes(image.size_bytes), pinned, in_use]
    };
    let rows: Vec<_> = images.iter().map(row).collect();
    let table = skiff_cli::table::layout(&["IMAGE", "ID", "SIZE", "PINNED", "IN-USE"], &rows, true);
    print(format_args!("{table}"));
    Ok(())
}

/// Turns an ID as `list` prints it into the image's digest. An image with that name comes first.
async fn expand_id(runtime: &Containerd, name: &str) -> String {
    if let Ok(None) = runtime.image(name).await
        && let Ok(images) = runtime.images().await
        && let Some(image) = images.into_iter().find(|image| short(&image.id) == name)
    {
        return image.id;
    }
    name.to_owned()
}

/// Returns the exit code. A name that the node does not have is not a failure.
pub async fn remove(runtime: &Containerd, names: &[String]) -> i32 {
    let mut code = 0;
    for name in names {
        let reference = expand_id(runtime, name).await;
        if let Ok(None) = runtime.image(&reference).await {
            tell(format_args!("{name} is not on this node\n"));
            continue;
        }
        code |= report("removed", name, runtime.remove_image(&reference).await);
    }
    code
}

/// Returns the exit code.
pub async fn set_pinned(runtime: &Containerd, names: &[String], pin: bool) -> i32 {
    let mut code = 0;
    for name in names {
        let action = if pin { "pinned" } else { "unpinned" };
        let reference = expand_id(runtime, name).await;
        code |= report(action, name, runtime.set_image_pinned(&reference, pin).await);
    }
    code
}

/// Returns the exit code.
pub async fn prune(runtime: &Containerd, args: &PruneArgs) -> anyhow::Result<i32> {
    let before = runtime.image_disk_space().await?.available_bytes;
    let mut images = runtime.stored_images().await?;
    images.sort_by(|a, b| a.names.cmp(&b.names));
    let (mut code, mut pinned) = (0, 0);
    for image in images.iter().filter(|image| !image.in_use) {
        let names = image.names.join(", ");
        if image.pinned && !args.include_pinned {
            pinned += 1;
        } else if args.dry_run {
            print(format_args!("would remove {names}\n"));
        } else {
            match runtime.remove_unused_image(image).await {
                Ok(false) => {}
                result => code |= report("removed", &names, result.map(drop)),
            }
        }
    }
    if !args.dry_run {
        runtime.remove_partial_pulls().await?;
        let after = runtime.image_disk_space().await?.available_bytes;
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
fn report(action: &str, name: &str, result: Result<(), RuntimeError>) -> i32 {
    match &result {
        Ok(()) => print(format_args!("{action} {name}\n")),
        Err(error) => tell(format_args!("error: {error}\n")),
    }
    i32::from(result.is_err())
}
