//! Reads many objects on several threads.

use std::panic::resume_unwind;
use std::thread::{self, Builder};

const MIN_ITEMS_PER_THREAD: usize = 2000;

/// Applies `read` to each item, on all CPUs if there are many. The results keep the items' order.
pub fn map<T: Sync, R: Send>(items: &[T], read: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    map_on(items, cpus, Builder::new, read)
}

fn map_on<T: Sync, R: Send>(
    items: &[T],
    threads: usize,
    new_thread: impl Fn() -> Builder,
    read: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let read_chunk = &|chunk: &[T]| chunk.iter().map(&read).collect::<Vec<R>>();
    let mut chunks = items.chunks(items.len().div_ceil(threads).max(MIN_ITEMS_PER_THREAD));
    let first = chunks.next().unwrap_or_default();
    thread::scope(|scope| {
        let others: Vec<_> = chunks
            .map(|chunk| (chunk, new_thread().spawn_scoped(scope, move || read_chunk(chunk))))
            .collect();
        let mut all = read_chunk(first);
        for (chunk, spawned) in others {
            all.extend(match spawned {
                Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
                // The host may be out of PIDs.
                Err(_) => read_chunk(chunk),
            });
        }
        all
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// Checks that every result is in its item's place, and returns the number of threads used.
    #[track_caller]
    fn threads_used(count: usize, threads: usize, new_thread: fn() -> Builder) -> usize {
        let items: Vec<usize> = (0..count).collect();
        let results = map_on(&items, threads, new_thread, |item| (*item, thread::current().id()));
        let (results, used): (Vec<_>, HashSet<_>) = results.into_iter().unzip();
        assert_eq!(results, items);
        used.len()
    }

    #[test]
    fn results_keep_their_order_on_any_number_of_threads() {
        assert_eq!(threads_used(0, 4, Builder::new), 0);
        assert_eq!(threads_used(2000, 4, Builder::new), 1);
        assert_eq!(threads_used(2001, 4, Builder::new), 2);
        assert_eq!(threads_used(10_001, 4, Builder::new), 4);
        assert_eq!(threads_used(10_001, 1, Builder::new), 1);
    }

    #[test]
    fn the_caller_reads_everything_if_no_thread_starts() {
        // No address space has room for this stack.
        assert_eq!(threads_used(10_001, 4, || Builder::new().stack_size(1 << 62)), 1);
    }
}
