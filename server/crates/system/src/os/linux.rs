//! What Linux offers beyond other Unix systems.

use std::{
    ffi::CStr,
    fs, io,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use rustix::{net::SendFlags, param::page_size, thread::disable_transparent_huge_pages, time::ClockId};
use socket2::Socket;

use super::CpuQuota;

/// A clock that cannot be set, and that also counts while the machine sleeps.
pub const BOOT_CLOCK: ClockId = ClockId::Boottime;

/// Sends without waiting, and without SIGPIPE.
pub const NONBLOCKING_SEND_FLAGS: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// The options of jemalloc:
/// - `dirty_decay_ms`, `muzzy_decay_ms`, `background_thread`: return freed pages to the system almost at once.
/// - `narenas`: few arenas, because only an arena's own threads fill the gaps in its pages.
/// - `cache_oblivious`: no extra page for each block from 16 KB on. That page would only let blocks start at different
///   cache lines.
/// - `oversize_threshold`: blocks from 8 MB on stay in the normal arenas. In an arena of their own they would be
///   returned to the system at once, and cause page faults at every write.
pub const ALLOCATOR_OPTIONS: &CStr =
    c"dirty_decay_ms:200,muzzy_decay_ms:0,background_thread:true,narenas:4,cache_oblivious:false,oversize_threshold:0";

/// The unit of times in /proc, in ms.
const PROC_CLOCK_TICK_MS: u64 = 10;
/// Version 1 of cgroups shows a number near 2⁶³ if there is no limit.
const CGROUP_UNLIMITED_BYTES_MIN: u64 = 1 << 60;

/// Turns transparent huge pages off for this process. The first write to one stops a worker until the kernel has cleared
/// 2 MiB, which can take milliseconds in a virtual machine. They also make freed pages resident again.
pub fn disable_huge_pages() {
    // Best effort: the node also works with them.
    let _ = disable_transparent_huge_pages(true);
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
pub fn user_and_system_cpu_time() -> [Duration; 2] {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The process's name may contain any character, so the fields are counted from its closing bracket.
    let mut fields = stat.rsplit_once(')').unwrap_or_default().1.split_ascii_whitespace().skip(11);
    let ticks = |_| fields.next().and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
    std::array::from_fn(ticks).map(|ticks| Duration::from_millis(ticks * PROC_CLOCK_TICK_MS))
}

/// The resident memory of this process.
pub fn resident_bytes() -> Option<u64> {
    resident_and_file_backed_bytes().map(|[all, _]| all)
}

/// The part of [`resident_bytes`] that is not backed by a file, so that the kernel cannot drop it.
pub fn private_bytes() -> Option<u64> {
    resident_and_file_backed_bytes().map(|[all, in_files]| all.saturating_sub(in_files))
}

fn resident_and_file_backed_bytes() -> Option<[u64; 2]> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let mut bytes = statm.split(' ').skip(1).map(|pages| Some(pages.parse::<u64>().ok()? * page_size() as u64));
    Some([bytes.next()??, bytes.next()??])
}

/// The memory of the machine.
pub fn machine_memory_bytes() -> Option<u64> {
    let meminfo = fs::read_to_string("/proc/meminfo").ok()?;
    let line = meminfo.lines().find(|line| line.starts_with("MemTotal:"))?;
    line.split_ascii_whitespace().nth(1)?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The lowest memory limit of the process's cgroup and its ancestors. Read once and cached.
pub fn container_memory_limit_bytes() -> Option<u64> {
    static CACHED_LIMIT_BYTES: OnceLock<Option<u64>> = OnceLock::new();
    *CACHED_LIMIT_BYTES.get_or_init(|| {
        read_cgroup_memory_limit(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/self/cgroup").ok()?)
    })
}

/// The lowest CPU quota of the process's cgroup and its ancestors, as it is now.
pub fn container_cpu_quota() -> Option<CpuQuota> {
    read_cgroup_cpu_quota(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/self/cgroup").ok()?)
}

/// The folders under `root` that may limit the process by a controller, in version 1 or 2 of cgroups. `cgroups` has
/// lines as in `/proc/self/cgroup`. The folders need not exist, because a container may see its own cgroup as the root.
fn cgroup_folders(root: &Path, cgroups: &str, controller: &str) -> impl Iterator<Item = PathBuf> {
    let hierarchies = cgroups.lines().filter_map(move |line| match line.split_once(':')?.1.split_once(':')? {
        ("", path) => Some((root.to_owned(), path)),
        (names, path) => names.split(',').any(|name| name == controller).then(|| (root.join(controller), path)),
    });
    hierarchies.flat_map(|(mount, path)| {
        Path::new(path.trim_start_matches('/')).ancestors().map(move |folder| mount.join(folder))
    })
}

fn read_cgroup_memory_limit(root: &Path, cgroups: &str) -> Option<u64> {
    cgroup_folders(root, cgroups, "memory")
        .flat_map(|folder| ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|name| folder.join(name)))
        .filter_map(|file| read_number(&file))
        .min()
        .filter(|bytes| *bytes < CGROUP_UNLIMITED_BYTES_MIN)
}

fn read_cgroup_cpu_quota(root: &Path, cgroups: &str) -> Option<CpuQuota> {
    // A pod and its container often have the same quota, and either of them may be the one that is throttled.
    cgroup_folders(root, cgroups, "cpu")
        .filter_map(|folder| read_own_cpu_quota(&folder))
        .reduce(|a, b| CpuQuota { cores: a.cores.min(b.cores), throttled: a.throttled + b.throttled })
}

/// The quota of one cgroup. Without one, its files say `max` or `-1`.
fn read_own_cpu_quota(folder: &Path) -> Option<CpuQuota> {
    let [quota_us, period_us] = match fs::read_to_string(folder.join("cpu.max")) {
        Ok(text) => <[&str; 2]>::from(text.trim().split_once(' ')?).map(|number| number.parse().ok()),
        Err(_) => ["cpu.cfs_quota_us", "cpu.cfs_period_us"].map(|name| read_number(&folder.join(name))),
    };
    let cores = Some(quota_us? as f64 / period_us? as f64).filter(|cores| cores.is_normal())?;

    let stat = fs::read_to_string(folder.join("cpu.stat")).unwrap_or_default();
    let throttled = stat.lines().find_map(|line| match line.split_once(' ')? {
        ("throttled_usec", us) => us.parse().ok().map(Duration::from_micros),
        ("throttled_time", ns) => ns.parse().ok().map(Duration::from_nanos),
        _ => None,
    });
    Some(CpuQuota { cores, throttled: throttled.unwrap_or_default() })
}

fn read_number(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put_file(path: &Path, text: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn lowest_cpu_quota_of_a_cgroup_and_its_parents_applies() {
        let root = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str| put_file(&root.path().join(path), text);
        let quota = |cores, ms| Some(CpuQuota { cores, throttled: Duration::from_millis(ms) });

        put("pod/container/cpu.max", "max 100000\n");
        put("cpu/cpu.cfs_quota_us", "-1\n");
        put("cpu/cpu.cfs_period_us", "100000\n");
        assert_eq!(read_cgroup_cpu_quota(root.path(), "4:cpu,cpuacct:/docker/1\n0::/pod/container\n"), None);

        put("pod/container/cpu.max", "200000 100000\n");
        put("pod/cpu.max", "25000 50000\n");
        put("pod/cpu.stat", "nr_throttled 2\nthrottled_usec 7000\n");
        assert_eq!(read_cgroup_cpu_quota(root.path(), "0::/pod/container\n"), quota(0.5, 7));

        put("cpu/cpu.cfs_quota_us", "150000\n");
        put("cpu/cpu.stat", "nr_throttled 2\nthrottled_time 9000000\n");
        assert_eq!(read_cgroup_cpu_quota(root.path(), "5:cpuset:/\n4:cpu,cpuacct:/docker/1\n"), quota(1.5, 9));
    }

    #[test]
    fn lowest_memory_limit_of_a_cgroup_and_its_parents_applies() {
        let root = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str| put_file(&root.path().join(path), text);
        put("pod/container/memory.max", "max\n");
        put("memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(read_cgroup_memory_limit(root.path(), "4:memory:/docker/1\n0::/pod/container\n"), None);
        put("pod/memory.max", "1000\n");
        assert_eq!(read_cgroup_memory_limit(root.path(), "0::/pod/container\n"), Some(1000));
        put("memory/memory.limit_in_bytes", "500\n");
        assert_eq!(read_cgroup_memory_limit(root.path(), "5:cpu:/\n4:memory:/docker/1\n"), Some(500));
    }
}
