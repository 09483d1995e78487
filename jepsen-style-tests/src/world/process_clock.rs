//! Overrides `clock_gettime`, so that dependencies see simulated time during a simulation.
//!
//! Our own code uses only tokio's clock, but h2 uses the system clock to expire reset streams. The
//! real duration of a run would then change the bytes on its sockets, and two runs of one seed
//! would diverge. The override applies to every program that links this crate; outside a simulation
//! it calls the real function.
#![allow(unsafe_code, reason = "a function of the C library is replaced, and the real one called")]

use std::ffi::c_int;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The simulated clock in nanoseconds; 0 selects the real clock.
static NOW_NANOS: AtomicU64 = AtomicU64::new(0);
/// The clock's starting value, large enough that subtracting a duration does not underflow.
const BEGINS: Duration = Duration::from_secs(1_000_000);

type ClockGettime = unsafe extern "C" fn(libc::clockid_t, *mut libc::timespec) -> c_int;

/// Sets the process's clock to this much simulated time.
pub(super) fn set(elapsed: Duration) {
    let now = u64::try_from((BEGINS + elapsed).as_nanos()).unwrap_or(u64::MAX);
    NOW_NANOS.store(now, Ordering::Relaxed);
}

fn real() -> Option<ClockGettime> {
    static REAL: OnceLock<Option<ClockGettime>> = OnceLock::new();
    *REAL.get_or_init(|| {
        // SAFETY: the name is NUL-terminated, and libc's symbol has this signature.
        unsafe {
            let found = libc::dlsym(libc::RTLD_NEXT, c"clock_gettime".as_ptr());
            std::mem::transmute::<*mut libc::c_void, Option<ClockGettime>>(found)
        }
    })
}

/// Replaces `clock_gettime` of the C library.
///
/// # Safety
/// `time` must be valid for writing a `timespec`.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let now = Duration::from_nanos(NOW_NANOS.load(Ordering::Relaxed));
    if now.is_zero() {
        // SAFETY: the caller meets the real function's requirements.
        return real().map_or(-1, |real| unsafe { real(clock, time) });
    }
    // SAFETY: the caller guarantees that `time` is valid for writes.
    unsafe {
        (*time).tv_sec = libc::time_t::try_from(now.as_secs()).unwrap_or(libc::time_t::MAX);
        (*time).tv_nsec = now.subsec_nanos().into();
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the real clock is what is looked at")]
    fn outside_a_simulation_the_real_time_goes_on() {
        let began = std::time::Instant::now();
        while began.elapsed().is_zero() {}
        assert!(std::time::SystemTime::now() > std::time::UNIX_EPOCH + BEGINS * 100);
    }
}
