//! Which cores the processes run on. Child processes inherit the affinity of the thread that starts them, so no helper
//! program is needed. Only Linux pins threads.

use crate::error::{Context, Result};

/// Pins the calling thread, and the processes that it starts, to `cores`. An empty list changes nothing.
///
/// # Errors
/// The system's error, as for a core that does not exist.
pub fn pin_current_thread(cores: &[usize]) -> Result<()> {
    if cores.is_empty() {
        return Ok(());
    }
    os::pin_current_thread(cores).context(|| format!("pinning to cores {cores:?}"))
}

/// Where servers and the generator run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CorePlacement {
    /// Cores of every server.
    pub server: Vec<usize>,
    /// Cores of the load generator.
    pub generator: Vec<usize>,
}

impl CorePlacement {
    /// The first allowed core for servers and the second for the generator; nothing is pinned on a single core.
    ///
    /// # Errors
    /// The system's error.
    pub fn one_core_each() -> Result<Self> {
        let cores = os::allowed_cores().context(|| "reading the core affinity".into())?;
        Ok(match cores[..] {
            [server, generator, ..] => Self { server: vec![server], generator: vec![generator] },
            _ => Self::unpinned(),
        })
    }

    /// No pinning.
    pub fn unpinned() -> Self {
        Self { server: Vec::new(), generator: Vec::new() }
    }
}

#[cfg(target_os = "linux")]
mod os {
    use std::io;

    use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

    pub(super) fn allowed_cores() -> io::Result<Vec<usize>> {
        let set = sched_getaffinity(None)?;
        Ok((0..CpuSet::MAX_CPU).filter(|&core| set.is_set(core)).collect())
    }

    pub(super) fn pin_current_thread(cores: &[usize]) -> io::Result<()> {
        let mut set = CpuSet::new();
        for &core in cores.iter().filter(|&&core| core < CpuSet::MAX_CPU) {
            set.set(core);
        }
        Ok(sched_setaffinity(None, &set)?)
    }
}

#[cfg(not(target_os = "linux"))]
mod os {
    use std::io;

    pub(super) fn allowed_cores() -> io::Result<Vec<usize>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn pin_current_thread(_cores: &[usize]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
