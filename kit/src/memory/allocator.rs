//! The system allocator with a larger per-thread cache of small blocks.
//!
//! A request builds and frees a JSON tree of about a thousand blocks, and glibc caches only seven
//! of each size. mimalloc is as fast as this cache, but keeps 3 MiB more in an idle server.
//!
//! Every block comes from the system allocator, so any thread can free it.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr;
use std::sync::atomic::{AtomicUsize, Ordering};

/// glibc aligns blocks to this, and their usable sizes are 24, 40, 56 and so on. The size classes
/// are the same, so rounding up to them wastes nothing.
const STEP_BYTES: usize = 16;
const MIN_BLOCK_BYTES: usize = 24;
const CLASSES: usize = 64;
/// For each class and thread.
const MAX_CACHED_BYTES: usize = 96 << 10;

/// Counts the calls of [`request_flush`].
static FLUSHES: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    // It has no destructor, so it is usable for the whole life of a thread.
    static CACHE: Cache = const {
        Cache {
            heads: [const { Cell::new(ptr::null_mut()) }; CLASSES],
            free_slots: [const { Cell::new(0) }; CLASSES],
            flushes: Cell::new(0),
        }
    };
}

struct Cache {
    /// A list for each class. The first word of a block points to the next one.
    heads: [Cell<*mut u8>; CLASSES],
    /// How many more blocks each list may take. All are zero while the cache is disabled.
    free_slots: [Cell<u16>; CLASSES],
    flushes: Cell<usize>,
}

impl Cache {
    /// Returns null if the list is empty.
    #[inline]
    fn pop(&self, class: usize) -> *mut u8 {
        let block = self.heads[class].get();
        if !block.is_null() {
            // SAFETY: the list owns the block, and `push` wrote its first word.
            self.heads[class].set(unsafe { block.cast::<*mut u8>().read() });
            self.free_slots[class].set(self.free_slots[class].get() + 1);
        }
        block
    }

    /// Returns false if the list is full. The block must be unused and of this class.
    #[inline]
    unsafe fn push(&self, class: usize, block: *mut u8) -> bool {
        let Some(free_slots) = self.free_slots[class].get().checked_sub(1) else { return false };
        self.free_slots[class].set(free_slots);
        // SAFETY: the block is unused, aligned and larger than a pointer.
        unsafe { block.cast::<*mut u8>().write(self.heads[class].replace(block)) };
        true
    }

    /// Frees all blocks, and limits each list to `max_bytes`.
    fn reset(&self, max_bytes: usize) {
        for class in 0..CLASSES {
            let layout = class_layout(class);
            while let Some(block) = ptr::NonNull::new(self.pop(class)) {
                // SAFETY: the system allocated it with this layout, and it is unused.
                unsafe { System.dealloc(block.as_ptr(), layout) };
            }
            self.free_slots[class]
                .set(u16::try_from(max_bytes / layout.size()).unwrap_or(u16::MAX));
        }
    }
}

#[inline]
fn class_of(layout: Layout) -> Option<usize> {
    let class = layout.size().saturating_sub(MIN_BLOCK_BYTES).div_ceil(STEP_BYTES);
    (class < CLASSES && layout.align() <= STEP_BYTES).then_some(class)
}

#[inline]
fn class_layout(class: usize) -> Layout {
    // SAFETY: the alignment is a power of two, and the size of a class is about 1 KiB at most.
    unsafe { Layout::from_size_align_unchecked(MIN_BLOCK_BYTES + class * STEP_BYTES, STEP_BYTES) }
}

/// Only the workers of [`super::server_runtime`] cache blocks.
pub struct Allocator;

// SAFETY: a block with a class is always allocated and freed with the layout of that class, which
// satisfies the requested one. Other blocks go to the system allocator unchanged.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller guarantees a valid layout.
        let Some(class) = class_of(layout) else { return unsafe { System.alloc(layout) } };
        let cached = CACHE.with(|cache| cache.pop(class));
        // SAFETY: the size of a class is not zero.
        if cached.is_null() { unsafe { System.alloc(class_layout(class)) } } else { cached }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`. The system leaves the untouched pages of a large block unmapped.
        unsafe { System.alloc_zeroed(class_of(layout).map_or(layout, class_layout)) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller gives up the block, and `layout` has the class that it had in `alloc`.
        unsafe {
            match class_of(layout) {
                Some(class) if CACHE.with(|cache| cache.push(class, block)) => {}
                class => System.dealloc(block, class.map_or(layout, class_layout)),
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new layout is valid and that it owns the block.
        unsafe {
            let resized = Layout::from_size_align_unchecked(size, layout.align());
            match (class_of(layout), class_of(resized)) {
                (None, None) => System.realloc(block, layout, size),
                (old, new) if old == new => block,
                _ => {
                    let moved = self.alloc(resized);
                    if !moved.is_null() {
                        ptr::copy_nonoverlapping(block, moved, layout.size().min(size));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}

fn enable_cache() {
    CACHE.with(|cache| cache.reset(MAX_CACHED_BYTES));
}

/// Call it before the thread ends, or the cached blocks leak.
pub(super) fn disable_cache() {
    CACHE.with(|cache| cache.reset(0));
}

/// A cached block keeps its page in memory. Each thread flushes in its next `flush_if_requested`.
pub(super) fn request_flush() {
    FLUSHES.fetch_add(1, Ordering::Relaxed);
}

/// Also enables the cache.
pub(super) fn flush_if_requested() {
    let requested = FLUSHES.load(Ordering::Relaxed);
    if CACHE.with(|cache| cache.flushes.replace(requested)) != requested {
        enable_cache();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cached_blocks(class: usize) -> usize {
        let head = CACHE.with(|cache| cache.heads[class].get());
        // SAFETY: the list owns its blocks.
        let next =
            |block: &*mut u8| (!block.is_null()).then(|| unsafe { block.cast::<*mut u8>().read() });
        std::iter::successors(Some(head), next).count() - 1
    }

    fn allocate_and_free(count: usize, layout: Layout) {
        // SAFETY: each block is freed once, with its layout.
        unsafe {
            let blocks: Vec<_> = (0..count).map(|_| Allocator.alloc(layout)).collect();
            blocks.into_iter().for_each(|block| Allocator.dealloc(block, layout));
        }
    }

    #[test]
    fn the_cache_is_optional_bounded_and_flushed() {
        let layout = Layout::new::<[u8; 1020]>();
        let class = class_of(layout).expect("a small block");
        allocate_and_free(10, layout);
        assert_eq!(cached_blocks(class), 0);
        enable_cache();
        allocate_and_free(10, layout);
        allocate_and_free(4, layout);
        assert_eq!(cached_blocks(class), 10, "cached blocks are reused");
        allocate_and_free(1000, layout);
        assert_eq!(cached_blocks(class), MAX_CACHED_BYTES / 1032);
        request_flush();
        flush_if_requested();
        assert_eq!(cached_blocks(class), 0);
        allocate_and_free(1, layout);
        assert_eq!(cached_blocks(class), 1);
        disable_cache();
        allocate_and_free(1, layout);
        assert_eq!(cached_blocks(class), 0);
    }

    #[test]
    fn blocks_keep_their_content_and_alignment_when_resized() {
        enable_cache();
        let sizes = [1, 8, 24, 25, 40, 41, 1032, 1033, 70_000];
        for align in [1, 8, 16, 32, 4096] {
            for (from, to) in sizes.into_iter().flat_map(|from| sizes.map(|to| (from, to))) {
                let layout = |size| Layout::from_size_align(size, align).expect("a layout");
                // SAFETY: every access is within the block's current size.
                unsafe {
                    let block = Allocator.alloc_zeroed(layout(from));
                    assert!(std::slice::from_raw_parts(block, from).iter().all(|byte| *byte == 0));
                    block.write_bytes(7, from);
                    let block = Allocator.realloc(block, layout(from), to);
                    assert_eq!(block.addr() % align, 0);
                    let kept = std::slice::from_raw_parts(block, from.min(to));
                    assert!(kept.iter().all(|byte| *byte == 7), "{from} to {to}");
                    block.write_bytes(9, to);
                    Allocator.dealloc(block, layout(to));
                }
            }
        }
        disable_cache();
    }
}
