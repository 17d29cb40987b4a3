//! The fuzz target for an image's user database.

use super::users::{Accounts, resolve};
use crate::ports::Security;

/// No image gets root past `runAsNonRoot`. The input is `USER|/etc/passwd|/etc/group`.
#[test]
fn fuzz_image_user() {
    let seeds = [
        "app:staff|root:x:0:0::/:/bin/sh\napp:x:1:2::/:\n|staff:x:50:\nadm:x:4:root,app\n",
        "10:20|# comment\n10:x:5:0|",
    ];
    let security = Security { run_as_non_root: true, ..Security::default() };
    skiff_fuzz::check(30_000, &seeds, |input| {
        let text = String::from_utf8_lossy(input);
        let mut parts = text.split('|').map(str::to_owned);
        let [user, passwd, group] = [(); 3].map(|()| parts.next().unwrap_or_default());
        let Ok(user) = resolve(&security, &user, &Accounts { passwd, group }) else { return false };
        assert!(user.uid != 0 && user.additional.contains(&user.gid));
        true
    });
}
