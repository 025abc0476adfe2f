//! The limits that the system sets for this process.

use std::{fs, path::Path, sync::OnceLock};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Clients get none of the last quarter of the open files, up to this many.
const FILES_RESERVED_MAX: usize = 4096;
/// Version 1 of cgroups shows a number near 2⁶³ if there is no limit.
const MEMORY_BYTES_MAX: u64 = 1 << 60;

/// The largest number of open files.
#[must_use]
pub fn files() -> usize {
    getrlimit(Resource::Nofile).current.and_then(|files| files.try_into().ok()).unwrap_or(usize::MAX)
}

/// The number of open files beyond which clients are refused. The rest is for other nodes and the admin port.
#[must_use]
pub fn files_for_clients() -> usize {
    let files = files();
    files - (files / 4).min(FILES_RESERVED_MAX)
}

/// Raises the limit of open files to the hard limit. If that fails, it stays as it is.
pub fn raise_files() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

/// The memory limit of the process's cgroup, or the lowest of its parents', when it was first asked for.
#[must_use]
pub fn memory_bytes() -> Option<u64> {
    static BYTES: OnceLock<Option<u64>> = OnceLock::new();
    *BYTES.get_or_init(|| memory_bytes_in(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/self/cgroup").ok()?))
}

/// `cgroups` has lines as in `/proc/self/cgroup`. A container may see its own cgroup as the root.
fn memory_bytes_in(root: &Path, cgroups: &str) -> Option<u64> {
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
    limits.into_iter().min().filter(|bytes| *bytes < MEMORY_BYTES_MAX)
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
        assert_eq!(memory_bytes_in(root.path(), "4:memory:/docker/1\n0::/pod/container\n"), None);
        put("pod/memory.max", "1000\n");
        assert_eq!(memory_bytes_in(root.path(), "0::/pod/container\n"), Some(1000));
        put("memory/memory.limit_in_bytes", "500\n");
        assert_eq!(memory_bytes_in(root.path(), "5:cpu:/\n4:memory:/docker/1\n"), Some(500));
    }
}
