//! Fallbacks for the items in `linux`, for macOS and other Unix systems. They are good enough for development.

use std::{ffi::CStr, io, time::Duration};

use rustix::{
    net::SendFlags,
    time::{ClockId, clock_gettime},
};
use socket2::Socket;

/// A clock that cannot be set. On macOS it also counts while the machine sleeps.
pub const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// Flags for a `send` that does not block. `NOSIGNAL` is not needed, because Rust programs ignore SIGPIPE.
pub const NONBLOCKING_SEND_FLAGS: SendFlags = SendFlags::DONTWAIT;

/// The options of jemalloc, without a background thread.
pub const ALLOCATOR_OPTIONS: &CStr =
    c"dirty_decay_ms:200,muzzy_decay_ms:0,background_thread:false,narenas:4,cache_oblivious:false,oversize_threshold:0";

/// Does nothing: outside Linux, `nice` would lower the priority of the whole process.
pub fn lower_thread_priority() {}

/// Does nothing: the system decides about huge pages.
pub fn disable_huge_pages() {}

/// Does nothing. A silent peer is found later, by keepalive probes and by gossip.
///
/// # Errors
/// None.
pub fn set_user_timeout(_socket: &Socket, _limit: Duration) -> io::Result<()> {
    Ok(())
}

/// The CPU time of this process. System time is reported as user time.
pub fn user_and_system_cpu_time() -> [Duration; 2] {
    [clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default(), Duration::ZERO]
}

/// The resident memory of this process, as far as the allocator knows it.
pub fn resident_bytes() -> Option<u64> {
    tikv_jemalloc_ctl::epoch::advance().ok()?;
    tikv_jemalloc_ctl::stats::resident::read().ok().map(|bytes| bytes as u64)
}

/// The same as [`resident_bytes`].
pub fn private_bytes() -> Option<u64> {
    resident_bytes()
}

/// Always `None`: there is no portable way to read the machine's memory size.
pub fn machine_memory_bytes() -> Option<u64> {
    None
}

/// Always `None`: only Linux has cgroups, from which a container's memory limit is read.
pub fn container_memory_limit_bytes() -> Option<u64> {
    None
}

/// Always `None`: only Linux has cgroups.
pub fn container_cpu_quota() -> Option<super::CpuQuota> {
    None
}
