//! The limit of this process's open files.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// A quarter of the file descriptors, but at most this many, is reserved for other uses than clients.
const FILES_RESERVED_MAX: usize = 4096;
/// macOS reports an unlimited hard limit for open files, but accepts at most this value.
const MACOS_OPEN_FILES_MAX: u64 = 10_240;

/// The largest number of files and sockets that this process may have open.
pub fn open_files_max() -> usize {
    getrlimit(Resource::Nofile).current.and_then(|files| files.try_into().ok()).unwrap_or(usize::MAX)
}

/// The number of open files beyond which clients are refused. The rest is for other nodes and the admin port.
pub fn open_files_max_for_clients() -> usize {
    let files = open_files_max();
    files - (files / 4).min(FILES_RESERVED_MAX)
}

/// Raises the limit of open files to the hard limit. If that fails, it stays as it is.
pub fn raise_open_files_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raise = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    let _ = raise(maximum).or_else(|_| raise(current.map(|files| files.max(MACOS_OPEN_FILES_MAX))));
}
