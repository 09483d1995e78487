//! The allocator of `quipud`, and when it gives memory back (docs/adr/0009-allocator.md).

#![allow(unsafe_code, reason = "the allocator's options have no safe interface")]

use std::cell::Cell;
use std::ffi::c_long;
use std::time::Duration;

use libmimalloc_sys::{mi_collect, mi_option_set_default, mi_option_t};
use node::limits::{self, FREED_MEMORY_KEPT};
use tokio::time::{Instant, sleep};

/// Of RocksDB too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

// Options of mimalloc.h that the crate does not name.
const PURGE_DELAY: mi_option_t = 15;
const ARENA_PURGE_MULT: mi_option_t = 24;
const PURGE_EXTEND_DELAY: mi_option_t = 25;

const ARENA_PURGE_MULT_DEFAULT: c_long = 10;

/// Variables such as `MIMALLOC_PURGE_DELAY` go before what is set here.
pub(crate) fn configure() {
    // The system counts all 2 MiB of a huge page as used, and a node with many partitions frees
    // most of each. A system without huge pages needs nothing.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    // The buffer that is needed next is as large as the last. Making its pages anew would take a
    // third of all processor time.
    set_purge_delay(FREED_MEMORY_KEPT);
    // Each freed buffer would add a millisecond, so under load the delay would never end.
    set(PURGE_EXTEND_DELAY, 0);
    // A start reads whole segments. mimalloc would reuse those buffers for small objects, and then
    // never give back the pages that it doesn't need for them.
    set(ARENA_PURGE_MULT, 0);
}

/// From now on the largest blocks are kept for a while too.
pub(crate) fn end_start() {
    set(ARENA_PURGE_MULT, ARENA_PURGE_MULT_DEFAULT);
}

/// Keeps no freed memory while large answers hold many bytes. Each thread would keep its own,
/// and together they would take several times the budget of reads. Runs for ever.
pub(crate) async fn follow_reads(reserved_bytes: impl Fn() -> u64) {
    follow(reserved_bytes, set_purge_delay).await;
}

async fn follow(reserved_bytes: impl Fn() -> u64, mut set_delay: impl FnMut(Duration)) {
    let mut heavy_until = None;
    loop {
        sleep(limits::READ_MEMORY_POLL).await;
        let now = Instant::now();
        if reserved_bytes() > limits::READ_MEMORY_HEAVY_BYTES {
            if heavy_until.replace(now + limits::READ_MEMORY_HEAVY_LASTS).is_none() {
                set_delay(Duration::ZERO);
            }
        } else if heavy_until.take_if(|until| *until <= now).is_some() {
            set_delay(FREED_MEMORY_KEPT);
        }
    }
}

fn set_purge_delay(delay: Duration) {
    set(PURGE_DELAY, c_long::try_from(delay.as_millis()).unwrap_or(c_long::MAX));
}

fn set(option: mi_option_t, value: c_long) {
    // SAFETY: an option is one atomic number, which any thread may set at any time.
    unsafe { mi_option_set_default(option, value) }
}

/// For a thread that is about to wait. The allocator has no timer, so a node that falls quiet would
/// keep the memory of its last load.
pub(crate) fn give_back_if_due() {
    thread_local!(static DUE: Cell<Instant> = Cell::new(Instant::now()));
    let now = Instant::now();
    if now >= DUE.get() {
        DUE.set(now + 3 * FREED_MEMORY_KEPT);
        // SAFETY: it frees nothing that is in use, and any thread may call it at any time.
        unsafe { mi_collect(false) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In pages.
    fn resident() -> u64 {
        let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
        pages.split(' ').nth(1).unwrap().parse().unwrap()
    }

    /// Their neighbours have other defaults, should a later version count them anew.
    #[test]
    fn the_options_that_are_set_have_the_defaults_of_their_documentation() {
        // SAFETY: an option is one atomic number.
        let get = |option| unsafe { libmimalloc_sys::mi_option_get(option) };
        assert_eq!([PURGE_DELAY, PURGE_EXTEND_DELAY].map(get), [10, 1]);
        assert_eq!(get(ARENA_PURGE_MULT), ARENA_PURGE_MULT_DEFAULT);
    }

    #[tokio::test(start_paused = true)]
    async fn freed_memory_is_not_kept_during_heavy_reads_and_a_while_after() {
        let (reserved, (sender, delays)) =
            (node::metrics::Now::default(), std::sync::mpsc::channel());
        let gauge = reserved.clone();
        tokio::spawn(follow(move || gauge.get(), move |delay| sender.send(delay).unwrap()));
        let changes =
            [(8, None), (17, Some(Duration::ZERO)), (0, None), (0, Some(FREED_MEMORY_KEPT))];
        for (mib, change) in changes {
            reserved.set(mib << 20);
            sleep(limits::READ_MEMORY_HEAVY_LASTS * 3 / 4).await;
            assert_eq!(delays.try_recv().ok(), change, "at {mib} MiB");
        }
    }

    #[test]
    fn the_buffer_of_a_segment_is_given_back_at_once_only_during_the_start() {
        const ALONE: &str = "ALLOCATOR_TEST_IS_ALONE";
        // Options hold for the whole process, so this test runs in one of its own.
        if std::env::var_os(ALONE).is_none() {
            let mut test = std::process::Command::new(std::env::current_exe().unwrap());
            let output = test.arg("only_during_the_start").env(ALONE, "1").output().unwrap();
            let printed = String::from_utf8_lossy(&output.stdout);
            assert!(printed.contains("ok. 1 passed"), "{printed}");
            return;
        }
        let is_given_back = || {
            let buffer = std::hint::black_box(vec![7_u8; 64 << 20]);
            let loaded = resident();
            drop(buffer);
            resident() < loaded * 3 / 4
        };
        configure();
        assert!(is_given_back());
        end_start();
        assert!(!is_given_back());
    }

    #[tokio::test(start_paused = true)]
    #[allow(clippy::disallowed_methods, reason = "the allocator has a heap for each real thread")]
    async fn a_thread_that_only_waits_gives_back_the_buffers_that_another_has_freed() {
        let buffers = std::hint::black_box(vec![vec![7_u8; 100 << 10]; 2_000]);
        let loaded = resident();
        std::thread::spawn(|| drop(buffers)).join().unwrap();
        for _ in 0..30 {
            give_back_if_due();
            if resident() < loaded / 2 {
                return;
            }
            tokio::time::advance(3 * FREED_MEMORY_KEPT).await;
            // The allocator reads the real clock.
            std::thread::park_timeout(FREED_MEMORY_KEPT);
        }
        panic!("{} of {loaded} pages are kept", resident());
    }
}
