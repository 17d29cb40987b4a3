//! The kubeconfig to use if neither `--kubeconfig` nor `$KUBECONFIG` names one.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::{platform, program};

pub fn path() -> anyhow::Result<PathBuf> {
    let user = platform::home_directory().map(|home| home.join(".kube").join("config"));
    let server = platform::SERVER_KUBECONFIG.map(Path::new);
    let path = choose(user.as_deref(), server, program() == "skiff")?;
    if Some(path) == server
        && let Err(error) = File::open(path)
        && error.kind() == ErrorKind::PermissionDenied
    {
        anyhow::bail!(
            "read kubeconfig {}: {error}: use sudo, or run `sudo skiff kubeconfig --merge` once",
            path.display()
        );
    }
    Ok(path.to_owned())
}

/// Only `skiff` prefers the server's file, and only if the user can read it.
fn choose<'a>(
    user: Option<&'a Path>,
    server: Option<&'a Path>,
    prefers_server: bool,
) -> anyhow::Result<&'a Path> {
    let preferred = server.filter(|path| prefers_server && File::open(path).is_ok());
    let existing = || [user, server].into_iter().flatten().find(|path| path.exists());
    let new = if prefers_server { server.or(user) } else { user.or(server) };
    preferred.or_else(existing).or(new).ok_or_else(|| {
        anyhow::anyhow!("cannot find your home directory: set KUBECONFIG or use --kubeconfig")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_kubeconfig_is_one_that_the_user_can_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let [user, server, unreadable, missing] =
            ["user", "server", "unreadable", "missing"].map(|name| dir.path().join(name));
        std::fs::write(&user, "").expect("a file");
        std::fs::write(&server, "").expect("a file");
        // Not even root can open a socket.
        std::os::unix::net::UnixListener::bind(&unreadable).expect("a socket");
        let new = dir.path().join("new");
        for (of_user, of_server, for_skiff, for_others) in [
            (&user, &server, &server, &user),
            (&user, &unreadable, &user, &user),
            (&user, &missing, &user, &user),
            (&new, &server, &server, &server),
            (&new, &unreadable, &unreadable, &unreadable),
            (&new, &missing, &missing, &new),
        ] {
            let chosen =
                |is_skiff| choose(Some(of_user), Some(of_server), is_skiff).expect("a path");
            assert_eq!((chosen(true), chosen(false)), (&**for_skiff, &**for_others));
        }
        assert!(choose(None, None, false).is_err());
    }
}
