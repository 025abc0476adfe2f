//! What Linux offers beyond other Unix systems.

use std::{ffi::CStr, fs, io, path::Path, sync::OnceLock, time::Duration};

use rustix::{net::SendFlags, param::page_size, thread::disable_transparent_huge_pages, time::ClockId};
use socket2::Socket;

/// A clock that cannot be set, and that also counts while the machine sleeps.
pub const BOOT_CLOCK: ClockId = ClockId::Boottime;

/// Sends without waiting, and without SIGPIPE.
pub const NONBLOCKING_SEND_FLAGS: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// The options of jemalloc:
/// - `thp`: huge pages, because random access to a large heap spends most of its time on page table walks.
/// - `dirty_decay_ms`, `muzzy_decay_ms`, `background_thread`: return freed pages to the system almost at once.
/// - `narenas`: few arenas, because only an arena's own threads fill the gaps in its pages.
/// - `cache_oblivious`: no extra page for each block from 16 KB on. That page would only let blocks start at different
///   cache lines.
/// - `oversize_threshold`: blocks from 8 MB on stay in the normal arenas. In an arena of their own they would be
///   returned to the system at once, and cause page faults at every write.
pub const ALLOCATOR_OPTIONS: &CStr =
    c"thp:always,dirty_decay_ms:200,muzzy_decay_ms:0,background_thread:true,narenas:4,\
                                       cache_oblivious:false,oversize_threshold:0";

/// The unit of times in /proc, in ms.
const PROC_CLOCK_TICK_MS: u64 = 10;
/// Version 1 of cgroups shows a number near 2⁶³ if there is no limit.
const CGROUP_UNLIMITED_BYTES_MIN: u64 = 1 << 60;

/// Allows or forbids huge pages for this process. Returns whether that has worked.
pub fn allow_huge_pages(are_allowed: bool) -> bool {
    disable_transparent_huge_pages(!are_allowed).is_ok()
}

/// Lowers the calling thread's priority to a third of a normal CPU share. With less, the thread could starve while it
/// holds a lock that other threads wait for.
pub fn lower_thread_priority() {
    // On Linux, `nice` affects only the calling thread. A failure is harmless.
    let _ = rustix::process::nice(5);
}

/// Sets `TCP_USER_TIMEOUT`: the connection fails if sent data stays unacknowledged for `limit`.
///
/// # Errors
/// The system's error.
pub fn set_user_timeout(socket: &Socket, limit: Duration) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(limit))
}

/// The user and system CPU time of this process.
#[must_use]
pub fn user_and_system_cpu_time() -> [Duration; 2] {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The process's name may contain any character, so the fields are counted from its closing bracket.
    let mut fields = stat.rsplit_once(')').unwrap_or_default().1.split_ascii_whitespace().skip(11);
    let ticks = |_| fields.next().and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
    std::array::from_fn(ticks).map(|ticks| Duration::from_millis(ticks * PROC_CLOCK_TICK_MS))
}

/// The resident memory of this process.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    resident_and_file_backed_bytes().map(|[all, _]| all)
}

/// The part of [`resident_bytes`] that is not backed by a file, so that the kernel cannot drop it.
#[must_use]
pub fn private_bytes() -> Option<u64> {
    resident_and_file_backed_bytes().map(|[all, in_files]| all.saturating_sub(in_files))
}

fn resident_and_file_backed_bytes() -> Option<[u64; 2]> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let mut bytes = statm.split(' ').skip(1).map(|pages| Some(pages.parse::<u64>().ok()? * page_size() as u64));
    Some([bytes.next()??, bytes.next()??])
}

/// The memory of the machine.
#[must_use]
pub fn machine_memory_bytes() -> Option<u64> {
    let meminfo = fs::read_to_string("/proc/meminfo").ok()?;
    let line = meminfo.lines().find(|line| line.starts_with("MemTotal:"))?;
    line.split_ascii_whitespace().nth(1)?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The lowest memory limit of the process's cgroup and its ancestors. Read once and cached.
#[must_use]
pub fn container_memory_limit_bytes() -> Option<u64> {
    static CACHED_LIMIT_BYTES: OnceLock<Option<u64>> = OnceLock::new();
    *CACHED_LIMIT_BYTES.get_or_init(|| {
        read_cgroup_memory_limit(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/self/cgroup").ok()?)
    })
}

/// Reads the lowest cgroup memory limit under `root`. `cgroups` has lines as in `/proc/self/cgroup`. The paths in those
/// lines need not exist, because a container may see its own cgroup as the root.
fn read_cgroup_memory_limit(root: &Path, cgroups: &str) -> Option<u64> {
    let files = cgroups.lines().filter_map(|line| match line.split_once(':')?.1.split_once(':')? {
        ("", path) => Some((root.to_owned(), path, ["memory.max", "memory.high"].as_slice())),
        (names, path) if names.split(',').any(|name| name == "memory") => {
            Some((root.join("memory"), path, ["memory.limit_in_bytes"].as_slice()))
        }
        _ => None,
    });
    let mut limits = Vec::new();
    for (mount, path, names) in files {
        for folder in Path::new(path.trim_start_matches('/')).ancestors() {
            let texts = names.iter().filter_map(|name| fs::read_to_string(mount.join(folder).join(name)).ok());
            limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().min().filter(|bytes| *bytes < CGROUP_UNLIMITED_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_memory_limit_of_a_cgroup_and_its_parents_applies() {
        let root = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        put("pod/container/memory.max", "max\n");
        put("memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(read_cgroup_memory_limit(root.path(), "4:memory:/docker/1\n0::/pod/container\n"), None);
        put("pod/memory.max", "1000\n");
        assert_eq!(read_cgroup_memory_limit(root.path(), "0::/pod/container\n"), Some(1000));
        put("memory/memory.limit_in_bytes", "500\n");
        assert_eq!(read_cgroup_memory_limit(root.path(), "5:cpu:/\n4:memory:/docker/1\n"), Some(500));
    }
}
