//! Encryption of Secrets at rest, checked by searching the servers' files for the plaintext.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};

use skiff_e2e::cluster::{Cluster, binary, folder};
use skiff_e2e::eventually;
use skiff_e2e::host::Host;
use skiff_e2e::store::lan::Lan;

use super::SOON;

const PASSWORD: &str = "correct horse battery";
/// How the password appears in a Secret's JSON.
const ENCODED: &str = "Y29ycmVjdCBob3JzZSBiYXR0ZXJ5";

fn create_secrets(server: &Cluster, prefix: &str, count: usize) {
    let secret = |n| {
        format!(
            "apiVersion: v1\nkind: Secret\nmetadata: {{name: {prefix}-{n}}}\nstringData: {{p: {PASSWORD}}}\n---\n"
        )
    };
    server.apply(&(0..count).map(secret).collect::<String>());
}

/// Small pages make the server read the store as well as its cache.
fn readable_secrets(server: &Cluster) -> usize {
    let get = ["get", "secrets", "--chunk-size", "7", "-o", "jsonpath={.items[*].data.p}"];
    server.skiff(&get).matches(ENCODED).count()
}

/// Runs a command that takes the server's data directory.
fn local(server: &Cluster, args: &[&str]) -> Output {
    server
        .command()
        .args(args)
        .arg("--data-dir")
        .arg(server.path("data"))
        .output()
        .expect("succeeds")
}

#[track_caller]
fn succeeded(output: Output) -> String {
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("succeeds");
    assert!(output.status.success(), "{text}");
    text
}

fn files_with(text: &str, path: &Path) -> String {
    let mut grep = std::process::Command::new("grep");
    let found = grep.args(["-rlaF", "-e", text]).arg(path).output().expect("succeeds");
    String::from_utf8(found.stdout).expect("succeeds")
}

fn active_key_file(server: &Cluster) -> PathBuf {
    let status = succeeded(local(server, &["secrets-encrypt", "status"]));
    let id =
        status.lines().find_map(|line| line.strip_prefix("active key:")).expect("succeeds").trim();
    server.path(&format!("data/encryption/{id}.key"))
}

fn failed_start(server: &Cluster) -> String {
    let mut command = server.host.command("timeout");
    command.arg("120").arg(binary()).arg("server").args(server.server_flags());
    let output = command.output().expect("succeeds");
    let log = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{log}");
    log
}

#[test]
fn existing_secrets_are_encrypted_and_decrypted_again() {
    let mut server = Cluster::start_with("encrypt", &["--disable-agent"]);
    create_secrets(&server, "old", 70);
    server.skiff(&["delete", "secret", "old-0"]);
    server.stop_server();
    assert_ne!(files_with(ENCODED, &server.path("data")), "");

    server.extra.push("--secrets-encryption".into());
    server.start_server();
    server.wait_ready();
    let status = succeeded(local(&server, &["secrets-encrypt", "enable"]));
    assert!(
        status.contains("69 with the active key, 0 with other keys, 0 unencrypted"),
        "{status}"
    );
    create_secrets(&server, "new", 1);
    assert_eq!(readable_secrets(&server), 70);
    server.stop_server();
    assert_eq!(files_with(ENCODED, &server.path("data")), "");

    // Encryption stays on without the flag.
    server.extra.pop();
    server.start_server();
    server.wait_ready();
    server.skiff(&["label", "secret", "new-0", "a=b"]);
    assert_eq!(files_with(ENCODED, &server.path("data")), "");

    let status = succeeded(local(&server, &["secrets-encrypt", "disable"]));
    assert!(status.contains("0 with other keys, 70 unencrypted"), "{status}");
    server.stop_server();
    std::fs::remove_dir_all(server.path("data/encryption")).expect("succeeds");
    server.start_server();
    server.wait_ready();
    assert_eq!(readable_secrets(&server), 70);
}

#[test]
fn a_wrong_or_missing_key_stops_the_server_and_loses_nothing() {
    let mut server = Cluster::start_with("wrong-key", &["--disable-agent", "--secrets-encryption"]);
    create_secrets(&server, "s", 2);
    let file = active_key_file(&server);
    let key = std::fs::read(&file).expect("succeeds");
    server.stop_server();

    std::fs::write(&file, format!("{}=", "A".repeat(43))).expect("succeeds");
    let log = failed_start(&server);
    assert!(
        log.contains(&format!("{} contains the wrong encryption key", file.display())),
        "{log}"
    );
    std::fs::remove_file(&file).expect("succeeds");
    let log = failed_start(&server);
    assert!(log.contains(&format!("the key file {} is missing", file.display())), "{log}");
    assert_eq!(std::fs::read_dir(server.path("data/encryption")).expect("succeeds").count(), 0);

    std::fs::write(&file, &key).expect("succeeds");
    server.start_server();
    server.wait_ready();
    assert_eq!((readable_secrets(&server), &active_key_file(&server)), (2, &file));

    server.stop_server();
    std::fs::remove_file(&file).expect("succeeds");
    server.extra.push("--discard-missing-encryption-keys".into());
    server.start_server();
    server.wait_ready();
    let error = server.fails(&["get", "secret", "s-0"]);
    assert!(error.contains("is missing, or its data is damaged"), "{error}");
    server.skiff(&["delete", "secret", "s-0"]);
    create_secrets(&server, "s", 1);
    assert_eq!(readable_secrets(&server), 1);

    // The key turns up again.
    server.stop_server();
    std::fs::write(&file, key).expect("succeeds");
    server.start_server();
    server.wait_ready();
    let status = succeeded(local(&server, &["secrets-encrypt", "rotate-keys"]));
    assert!(status.contains("2 with the active key, 0 with other keys"), "{status}");
    assert_eq!(readable_secrets(&server), 2);
    assert_eq!(files_with(ENCODED, &server.path("data")), "");
}

#[test]
fn only_a_snapshot_with_a_passphrase_contains_the_keys() {
    let server = Cluster::start_with("enc-save", &["--disable-agent"]);
    create_secrets(&server, "s", 3);
    succeeded(local(&server, &["secrets-encrypt", "enable"]));
    let path = |name: &str| server.path(name).display().to_string();
    let (plain, sealed, passphrase) = (path("plain"), path("sealed"), path("passphrase"));
    std::fs::write(&passphrase, "open sesame").expect("succeeds");
    let output = succeeded(local(&server, &["snapshot", "save", &plain]));
    assert!(
        output.contains("does not contain the keys") && !output.contains("secrets-encryption-keys"),
        "{output}"
    );
    assert_eq!(files_with(ENCODED, plain.as_ref()), "");
    std::fs::write(path("data/encryption/0123456789abcdef.key"), "damaged").expect("succeeds");
    let save = ["snapshot", "save", &sealed, "--passphrase-file", &passphrase];
    let output = succeeded(local(&server, &save));
    assert!(output.contains("the snapshot lacks a key"), "{output}");
    // The retired key stays in the directory, for the earlier snapshot.
    succeeded(local(&server, &["secrets-encrypt", "rotate-keys"]));

    for args in [&[&*sealed, "--passphrase-file", &passphrase][..], &[&plain]] {
        let (host, dir) = (Host::new("enc-restore"), folder());
        let data_dir = dir.path().join("data");
        let mut restore = server.command();
        restore.args(["snapshot", "restore"]).args(args).arg("--data-dir").arg(&data_dir);
        succeeded(restore.output().expect("succeeds"));
        if args == [&plain] {
            assert!(!data_dir.join("encryption").exists());
            let mut copy = std::process::Command::new("cp");
            succeeded(
                copy.arg("-a")
                    .arg(path("data/encryption"))
                    .arg(&data_dir)
                    .output()
                    .expect("succeeds"),
            );
        }
        let restored = Cluster::start_on(host, dir, &["--disable-agent".to_owned()]);
        assert_eq!(readable_secrets(&restored), 3);
    }
}

#[test]
fn keys_reach_servers_that_run_join_restart_or_were_cut_off() {
    let lan = Lan::new(3);
    let first = Cluster::start_on(Host::on(&lan, 0), folder(), &["--disable-agent".to_owned()]);
    let token = first.skiff(&["token", "create", "--role", "server"]);
    let join = |at: usize| {
        let (url, name) =
            (format!("https://{}:6443", first.host.address), format!("node-{}", at + 1));
        let flags =
            ["--disable-agent", "--server", &url, "--token", token.trim(), "--node-name", &name];
        Cluster::start_on(Host::on(&lan, at), folder(), &flags.map(str::to_owned))
    };
    let second = join(1);
    create_secrets(&first, "s", 40);
    succeeded(local(&second, &["secrets-encrypt", "enable"]));
    let mut third = join(2);
    assert_eq!(readable_secrets(&third), 40);

    // Writes through another server continue during a rotation.
    let (old_key, done) = (active_key_file(&first), AtomicBool::new(false));
    let rotated = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut has_written = false;
            for n in 0..10_000 {
                if has_written && done.load(Ordering::Relaxed) {
                    break;
                }
                let (name, label) = (format!("s-{}", n % 40), format!("n={n}"));
                let labeled = third.try_skiff(&["label", "secret", &name, "--overwrite", &label]);
                // A rotation purges the log. A server that lags then gets a snapshot, and cannot learn the result of its write.
                let error = String::from_utf8_lossy(&labeled.stderr);
                let is_unknown = error.contains("the write may still happen");
                // On a busy host, half a second without CPU causes an election.
                let is_electing = error.contains("the cluster has no quorum");
                assert!(labeled.status.success() || is_unknown || is_electing, "{labeled:?}");
                has_written |= labeled.status.success();
                assert!(has_written || n < 5, "every write timed out");
            }
        });
        let rotated = local(&second, &["secrets-encrypt", "rotate-keys"]);
        done.store(true, Ordering::Relaxed);
        rotated
    });
    let status = succeeded(rotated);
    assert!(status.contains("0 with other keys, 0 unencrypted"), "{status}");
    assert_ne!(active_key_file(&first), old_key);

    third.stop_server();
    succeeded(local(&first, &["secrets-encrypt", "rotate-keys"]));
    third.start_server();
    third.wait_ready();
    assert_eq!(readable_secrets(&third), 40);

    lan.isolate(2);
    eventually("the others to have a leader", SOON, || {
        let labeled = first.try_skiff(&["label", "secret", "s-0", "--overwrite", "cut=off"]);
        labeled.status.success().then_some(()).ok_or_else(|| format!("{labeled:?}"))
    });
    succeeded(local(&first, &["secrets-encrypt", "rotate-keys"]));
    create_secrets(&second, "late", 1);
    lan.heal();
    eventually("the server to catch up", SOON, || {
        let found = third.try_skiff(&["get", "secret", "late-0"]);
        found.status.success().then_some(()).ok_or_else(|| format!("{found:?}"))
    });
    assert!(!third.log().contains("cannot be read"), "{}", third.log());

    let key = std::fs::read_to_string(active_key_file(&first)).expect("succeeds");
    for server in [&first, &second, &third] {
        assert_eq!(readable_secrets(server), 41);
        assert_eq!(files_with(ENCODED, &server.path("data")), "");
        assert_eq!(files_with(key.trim(), &server.path("data/store")), "");
    }
}
