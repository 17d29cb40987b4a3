//! One suite for both kinds of target, and what only a bucket can do wrong. The bucket is a real MinIO server's.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use skiff_backup::target::{Bucket, Credentials, Files, Target, TargetFiles};
use skiff_restic::Storage;
use tokio_util::sync::CancellationToken;

const SECRET: &str = "the-secret-key";
/// Two full parts and a short one.
const LARGE_BYTES: usize = 17 << 20;

struct Minio {
    process: Child,
    address: SocketAddr,
    dir: tempfile::TempDir,
}

impl Minio {
    fn start() -> Self {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/programs.sh");
        let found = Command::new(script).arg("minio").output().expect("programs.sh runs");
        assert!(found.status.success(), "{}", String::from_utf8_lossy(&found.stderr));
        // No other process takes a port of this loopback address.
        let ip = Ipv4Addr::from_bits(0x7f80_0000 | std::process::id());
        let address =
            TcpListener::bind((ip, 0)).and_then(|free| free.local_addr()).expect("a port");
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir_all(dir.path().join("data/backups")).expect("a bucket");
        let process = Command::new(String::from_utf8_lossy(&found.stdout).trim())
            .args(["server", "--quiet", "--address", &address.to_string()])
            .arg(dir.path().join("data"))
            .envs([("MINIO_ROOT_USER", "tester"), ("MINIO_ROOT_PASSWORD", SECRET)])
            .envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off"), ("MINIO_CI_CD", "on")])
            .env("HOME", dir.path())
            .stdout(Stdio::null())
            .spawn()
            .expect("MinIO starts");
        let (minio, start) = (Self { process, address, dir }, Instant::now());
        while let Err(error) = target(bucket(address)).list() {
            assert!(start.elapsed() < Duration::from_secs(120), "{error}");
            std::thread::sleep(Duration::from_millis(100));
        }
        minio
    }

    fn has_parts(&self) -> bool {
        let uploads = self.dir.path().join("data/.minio.sys/multipart");
        let found = Command::new("find").arg(uploads).args(["-name", "xl.meta"]).output();
        !found.expect("find runs").stdout.is_empty()
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn bucket(address: SocketAddr) -> Bucket {
    Bucket {
        endpoint: format!("http://{address}"),
        virtual_hosted: false,
        name: "backups".into(),
        folder: "lab/one".into(),
        region: "us-east-1".into(),
        credentials: Credentials {
            access_key: "tester".into(),
            secret_key: SECRET.into(),
            session_token: None,
        },
        ca_pem: None,
        skip_verify: false,
        timeout: Duration::from_secs(120),
        session: Default::default(),
    }
}

fn target(bucket: Bucket) -> Target {
    Target::Bucket(Box::new(bucket))
}

fn put(target: &Target, name: &str, content: &[u8]) -> std::io::Result<u64> {
    let mut out = target.create(name, 0)?;
    out.write_all(content)?;
    Ok(out.commit()?)
}

fn get(target: &Target, name: &str) -> std::io::Result<Vec<u8>> {
    let mut content = Vec::new();
    target.open(name)?.read_to_end(&mut content).map(|_| content)
}

fn names(target: &Target) -> Vec<String> {
    target.list().expect("lists").into_iter().map(|entry| entry.name).collect()
}

fn large() -> Vec<u8> {
    let block: Vec<u8> = (0..251).collect();
    block.repeat(LARGE_BYTES / block.len())
}

fn check(target: &Target) {
    let large = large();
    assert!(names(target).is_empty());
    for (name, content) in [("small", &b"first"[..]), ("empty", b""), ("large one", &large)] {
        assert_eq!(put(target, name, content).expect("writes"), content.len() as u64);
        assert!(get(target, name).expect("reads") == content, "{name}");
    }
    for name in ["small", "unfinished"] {
        let mut out = target.create(name, 0).expect("creates");
        out.write_all(&large).expect("writes");
        assert_eq!(names(target), ["empty", "large one", "small"]);
    }
    assert_eq!(get(target, "small").expect("reads"), b"first");
    target.delete("large one").expect("deletes");
    assert_eq!(names(target), ["empty", "small"]);
    for error in [target.delete("large one").err(), target.open("large one").err()] {
        let error = error.expect("no such file");
        assert_eq!(error.cause.kind(), std::io::ErrorKind::NotFound, "{error}");
        assert!(error.to_string().contains(&target.location("large one")), "{error}");
    }
    for name in ["", "..", "../other"] {
        assert!(target.create(name, 0).is_err() && target.delete(name).is_err(), "{name}");
    }
}

fn check_paths(target: &Target) {
    let files = TargetFiles { target: target.clone(), data_dir: None };
    for (path, content) in
        [("tree/a/deep/file", "0123456789"), ("tree/b/empty", ""), ("trees/other", "")]
    {
        files.put(path, content.into()).expect("writes");
    }
    let mut listed =
        Vec::from_iter(files.list("tree").expect("lists").into_iter().map(|f| (f.path, f.bytes)));
    listed.sort();
    assert_eq!(listed, [("tree/a/deep/file".to_owned(), 10), ("tree/b/empty".to_owned(), 0)]);
    assert_eq!(files.directories("tree").expect("lists"), ["a", "b"]);
    let get = |path, range| files.get(path, range).expect("reads");
    assert_eq!(
        [get("tree/a/deep/file", 2..4), get("tree/a/deep/file", 8..99), get("tree/b/empty", 0..9)],
        ["23", "89", ""]
    );
    for (content, expected) in
        [("first", None), ("first", None), ("second", Some(std::io::ErrorKind::AlreadyExists))]
    {
        assert_eq!(
            files.put_new("tree/new", content.into()).err().map(|error| error.kind()),
            expected
        );
    }
    (0..2).for_each(|_| files.remove("tree/new").expect("removes"));
    assert_eq!(
        files.get("tree/new", 0..1).expect_err("is gone").kind(),
        std::io::ErrorKind::NotFound
    );
}

#[test]
fn a_directory_has_only_committed_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let target = Target::Directory(dir.path().join("new"));
    check(&target);
    let abandoned = dir.path().join("new/.skiff-partial-killed");
    std::fs::write(&abandoned, "half").expect("writes");
    let mut running = target.create("running", 0).expect("creates");
    running.write_all(&large()).expect("writes");
    put(&target, "small", b"second").expect("writes");
    running.commit().expect("commits");
    assert_eq!(std::fs::read_dir(dir.path().join("new")).expect("lists").count(), 3);
    check_paths(&target);
}

/// Forwards to `server`, and cuts each connection after a MiB in either direction.
fn failing_proxy(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind((server.ip(), 0)).expect("a port");
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(server) else { return };
            let forward = |from: &TcpStream, mut to: &TcpStream| {
                let _ = std::io::copy(&mut from.take(1 << 20), &mut to);
                let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
            };
            std::thread::spawn(move || {
                std::thread::scope(|scope| {
                    scope.spawn(|| forward(&server, &client));
                    forward(&client, &server);
                });
            });
        }
    });
    address
}

#[test]
fn a_bucket_has_only_committed_files_and_its_errors_have_no_secrets() {
    let minio = Minio::start();
    let good = bucket(minio.address);
    put(&target(Bucket { folder: "lab/one/below".into(), ..good.clone() }), "a", b"")
        .expect("writes");
    put(&target(Bucket { folder: "lab/one-more".into(), ..good.clone() }), "b", b"")
        .expect("writes");
    check(&target(good.clone()));
    check_paths(&target(good.clone()));
    assert!(!minio.has_parts());

    let (failing, interrupt) =
        (target(bucket(failing_proxy(minio.address))), CancellationToken::new());
    put(&target(good.clone()), "large", &large()).expect("writes");
    assert!(get(&failing, "large").expect("resumes") == large());
    // Otherwise, the upload would be retried for minutes.
    failing.observe(interrupt.clone(), |_| {});
    interrupt.cancel();
    let error = put(&failing, "small", &large());
    let error = error.expect_err("the bucket fails halfway").to_string();
    assert!(error.starts_with("write s3://backups/lab/one/small: http://127."), "{error}");
    assert_eq!(get(&target(good.clone()), "small").expect("reads"), b"first");
    assert!(!minio.has_parts());

    let with = |secret_key: &str, token: Option<&str>| {
        let (secret_key, session_token) = (secret_key.to_owned(), token.map(str::to_owned));
        let credentials = Credentials { secret_key, session_token, ..good.credentials.clone() };
        Bucket { credentials, ..bucket(minio.address) }
    };
    for (bucket, expected) in [
        (with("another-secret", None), "SignatureDoesNotMatch"),
        (with(SECRET, Some("secret-token")), "InvalidToken"),
        (Bucket { name: "missing".into(), ..bucket(minio.address) }, "NoSuchBucket"),
    ] {
        let text = format!("{} {bucket:?}", target(bucket.clone()).list().expect_err("fails"));
        assert!(text.contains(expected) && !text.contains("secret"), "{text}");
    }
}
