use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

struct Registry {
    dir: TempDir,
    address: SocketAddr,
}

fn digest(content: &str) -> String {
    skiff_layer::blob::digest_of(content.as_bytes()).expect("a digest")
}

fn descriptor(content: &str) -> serde_json::Value {
    json!({"digest": digest(content), "size": content.len()})
}

fn manifest(layer: &str) -> String {
    json!({"schemaVersion": 2, "config": descriptor("{}"), "layers": [descriptor(layer)]})
        .to_string()
}

impl Registry {
    fn start() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(serve(listener, dir.path().join("registry"), Some(dir.path().join("cache"))));
        Self { dir, address }
    }

    /// `request` is a method and a path below `/v2/`, and may continue with lines of headers.
    /// Returns the response, which must contain each part of `expected`.
    async fn check(&self, request: &str, body: &str, expected: &str) -> String {
        let (line, headers) = request.split_once('\n').unwrap_or((request, "Accept: */*"));
        let (line, length) = (line.replacen(' ', " /v2/", 1), body.len());
        let host = if headers.starts_with("Host") { "" } else { "Host: localhost:5000\r\n" };
        let message = format!(
            "{line} HTTP/1.1\r\n{host}{headers}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        let mut stream = TcpStream::connect(self.address).await.expect("connected");
        stream.write_all(message.as_bytes()).await.expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("a response");
        let (code, parts) = expected.split_at(3);
        let is_expected = response.starts_with(&format!("HTTP/1.1 {code}"))
            && parts.split('|').all(|part| response.contains(part.trim()));
        assert!(is_expected, "{request}: expected {expected}, got {response:.600}");
        response
    }

    async fn push(&self, repository: &str, tag: &str, layer: &str) {
        for blob in ["{}", layer] {
            let request = format!("POST {repository}/blobs/uploads/?digest={}", digest(blob));
            self.check(&request, blob, "201").await;
        }
        self.check(&format!("PUT {repository}/manifests/{tag}"), &manifest(layer), "201").await;
    }

    async fn check_blob(&self, content: &str, expected: &str) {
        self.check(&format!("HEAD a/blobs/{}", digest(content)), "", expected).await;
    }

    fn prune(&self, keep_tags: usize) -> (usize, usize) {
        let pruned = Storage::new(&self.dir.path().join("registry"), None).prune(keep_tags);
        pruned.map(|pruned| (pruned.tags, pruned.manifests)).expect("pruned")
    }
}

#[tokio::test]
async fn a_blob_is_pushed_in_chunks_and_read_in_ranges() {
    let (r, id) = (Registry::start(), digest("abcdef"));
    r.check_blob("abcdef", "404").await;
    let started = r.check(&format!("POST a/b/blobs/uploads/?mount={id}&from=c"), "", "202").await;
    let upload = started.lines().find_map(|line| line.strip_prefix("location: /v2/"));
    let upload = upload.expect("a location");
    r.check(&format!("PATCH {upload}\nContent-Range: 0-1"), "ab", "202 range: 0-1").await;
    r.check(&format!("PATCH {upload}\nContent-Range: 3-4"), "de", "416").await;
    r.check(&format!("PATCH {upload}"), "cd", "202").await;
    r.check(&format!("GET {upload}"), "", "204 range: 0-3").await;
    r.check(&format!("PUT {upload}?digest={}", id.replace(':', "%3A")), "ef", "201").await;
    r.check(&format!("GET {upload}"), "", "404 BLOB_UPLOAD_UNKNOWN").await;
    r.check(&format!("POST c/blobs/uploads/?mount={id}&from=a/b"), "", "201").await;
    r.check_blob("abcdef", "200 content-length: 6").await;
    for (range, expected) in
        [("1-2", "206 1-2/6"), ("4-", "206 4-5/6"), ("-1", "206 5-5/6"), ("6-", "416")]
    {
        r.check(&format!("GET c/blobs/{id}\nRange: bytes={range}"), "", expected).await;
    }
    let part = r.check(&format!("GET c/blobs/{id}\nRange: bytes=2-3"), "", "206").await;
    assert!(part.ends_with("\r\n\r\ncd"), "{part}");
}

#[tokio::test]
async fn invalid_requests_and_web_pages_are_rejected() {
    let (r, id) = (Registry::start(), digest("x"));
    r.push("a", "1", "layer").await;
    let html = manifest("layer").replacen('{', r#"{"mediaType":"text/html","#, 1);
    for (request, body, expected) in [
        (&*format!("POST a/blobs/uploads/?digest={id}"), "y", "400 DIGEST_INVALID"),
        (&format!("PUT a/manifests/{id}"), &manifest("layer"), "400 DIGEST_INVALID"),
        ("PUT a/manifests/2", &manifest("x"), "400 MANIFEST_BLOB_UNKNOWN"),
        ("PUT a/manifests/2", &html, "400 MANIFEST_INVALID"),
        ("PUT a/manifests/2", "{}", "400 MANIFEST_INVALID"),
        ("PUT a/manifests/..", &manifest("layer"), "404"),
        ("GET %2e%2e/manifests/1", "", "400 NAME_INVALID"),
        ("GET a:b/tags/list", "", "400 NAME_INVALID"),
        ("GET a/blobs/sha256:..", "", "400 DIGEST_INVALID"),
        ("GET b/manifests/1", "", "404 MANIFEST_UNKNOWN"),
        ("GET b/tags/list", "", "404 NAME_UNKNOWN"),
        ("POST a/blobs/uploads/\nOrigin: https://example.com", "", "403"),
        ("GET _catalog\nSec-Fetch-Site: cross-site", "", "403"),
        ("GET _catalog\nHost: localhost.example.com:5000", "", "403"),
        ("GET _catalog\nHost: [::1]:5000", "", "200"),
    ] {
        r.check(request, body, expected).await;
    }
    assert_eq!(fs::read_dir(r.dir.path().join("registry.uploads")).expect("exists").count(), 0);
}

#[tokio::test]
async fn deleting_and_pruning_keep_what_a_tag_needs() {
    let r = Registry::start();
    for (tag, layer) in
        [("1", "old"), ("1", "one"), ("2", "two"), (&digest(&manifest("arm")), "arm")]
    {
        r.push("a", tag, layer).await;
    }
    let index = json!({"schemaVersion": 2, "manifests": [descriptor(&manifest("arm"))]});
    r.check("PUT a/manifests/3", &index.to_string(), "201").await;
    r.push("b/c", "1", "two").await;
    r.check("GET a/manifests/3", "", "200 image.index.v1|skiff-cluster-registry").await;
    r.check("GET a/tags/list?n=1&last=1", "", r#"200 ["2"]|?n=1&last=2>"#).await;
    r.check("GET _catalog", "", r#"200 ["a","b/c"]"#).await;

    r.check(&format!("POST a/blobs/uploads/?digest={}", digest("new")), "new", "201").await;
    assert_eq!(r.prune(usize::MAX), (0, 1));
    r.check(&format!("DELETE a/manifests/{}", digest(&manifest("two"))), "", "202").await;
    r.check("GET a/manifests/2", "", "404").await;
    for (layer, code) in
        [("old", "404"), ("one", "200"), ("two", "200"), ("arm", "200"), ("new", "200")]
    {
        r.check_blob(layer, code).await;
    }
    let tag = r.dir.path().join("registry/repositories/a/tags/1");
    fs::File::open(tag).and_then(|tag| tag.set_modified(std::time::UNIX_EPOCH)).expect("set");
    assert_eq!(r.prune(1), (1, 1));
    r.check_blob("one", "404").await;
    r.check_blob("arm", "200").await;
}

#[tokio::test]
async fn a_layer_is_one_file_with_the_cache_and_a_push_repairs_it() {
    let (r, layer) = (Registry::start(), "x".repeat(300_000));
    let cached = r.dir.path().join("cache/blobs").join(&digest(&layer)["sha256:".len()..]);
    r.push("a", "1", &layer).await;
    assert_eq!(cached.metadata().expect("cached").nlink(), 2);
    fs::set_permissions(&cached, fs::Permissions::from_mode(0o644)).expect("writable");
    fs::write(&cached, "y".repeat(300_000)).expect("written");
    r.check_blob(&layer, "404").await;
    r.push("a", "1", &layer).await;
    fs::remove_dir_all(r.dir.path().join("cache")).expect("removed");
    r.check(&format!("GET a/blobs/{}", digest(&layer)), "", &format!("200 {layer}")).await;
}
