//! Limits the allocations of the most frequent writes. Unlike times, they do not depend on the
//! host's load. If a change needs more, measure it with `./dev bench compare create` first.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

use bytes::Bytes;
use serde_json::json;
use skiff_client::{Patch, Target, WriteOptions};
use skiff_kit::memory::Allocator;
use skiff_proto::resource::PODS;

use crate::access::with_tokens;
use crate::support::Server;

thread_local! {
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

/// Counts per thread, which leaves out other tests and the store's own threads.
struct Counting;

// SAFETY: every call goes to the server's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller's guarantees are the same.
        unsafe { Allocator.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller's guarantees are the same.
        unsafe { Allocator.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller's guarantees are the same.
        unsafe { Allocator.realloc(block, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// The median leaves out the first write, which fills caches, and any background work.
async fn median_allocations(mut write: impl AsyncFnMut(String)) -> usize {
    let mut counts = Vec::new();
    for number in 0..51 {
        let before = ALLOCATIONS.get();
        write(format!("web-{number}")).await;
        counts.push(ALLOCATIONS.get() - before);
    }
    counts.sort_unstable();
    counts[counts.len() / 2]
}

#[tokio::test]
async fn pod_writes_stay_within_their_allocation_budgets() {
    let server = Server::with(with_tokens()).await;
    let options = WriteOptions { field_manager: "test".into(), ..WriteOptions::default() };
    let pod = json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "NAME", "labels": {"app": "web"}},
        "spec": {"containers": [{"name": "web", "image": "web:1", "ports": [{"containerPort": 80}],
            "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}}}]}});
    let pod = pod.to_string();
    let create = median_allocations(async |name| {
        let json = Bytes::from(pod.replace("NAME", &name));
        let written = server.api.create(&Target::all(&PODS, "default"), json, &options).await;
        let object = written.unwrap().object;
        let json = object.json.bytes();
        let text = str::from_utf8(&json).unwrap();
        assert!(text.contains("managedFields") && text.contains("serviceAccountToken"));
    })
    .await;
    let bind =
        median_allocations(async |name| drop(server.bind(&name, "node-1").await.unwrap())).await;
    let status = median_allocations(async |name| {
        let target = Target::one(&PODS, "default", &name).subresource("status");
        let patch = Patch::Strategic(Bytes::from_static(br#"{"status":{"phase":"Running"}}"#));
        server.api.patch(&target, patch, &options).await.unwrap();
    })
    .await;
    for (write, count, budget) in
        [("create", create, 400), ("bind", bind, 420), ("status", status, 630)]
    {
        println!("a {write} made {count} allocations");
        assert!(count <= budget, "a {write} made {count} allocations, and may make {budget}");
    }
}
