//! A container's limits for one process, with cgroups of version 1 or 2. Needs root.

use std::fs;
use std::path::{Path, PathBuf};

use crate::error::{Context, Result};

const ROOT: &str = "/sys/fs/cgroup";
/// The kernel's default, which Docker and Kubernetes use, too.
const CPU_PERIOD_US: f64 = 100_000.0;

/// The limits of a process.
#[derive(Debug, Clone, Copy, Default)]
pub struct Limits {
    /// The CPU quota, in cores.
    pub cpu_cores: Option<f64>,
    /// The memory beyond which the kernel kills the process.
    pub memory_bytes: Option<u64>,
}

/// The cgroups of one process. They are removed when the value is dropped, so the process must end first.
#[derive(Debug, Default)]
pub struct Cgroup {
    /// Version 1 has a folder for each controller. Without limits there is none.
    folders: Vec<PathBuf>,
}

impl Cgroup {
    /// Creates the cgroups that `limits` need.
    ///
    /// # Errors
    /// The kernel refuses, as it does without root.
    pub fn create(name: &str, limits: Limits) -> Result<Self> {
        let mut cgroup = Self::default();

        if limits.cpu_cores.is_some() {
            cgroup.add_controller("cpu", name)?;
            cgroup.set_quota(limits.cpu_cores)?;
        }

        if let Some(bytes) = limits.memory_bytes {
            let folder = cgroup.add_controller("memory", name)?;
            let file = if is_version_2() { "memory.max" } else { "memory.limit_in_bytes" };
            write(&folder.join(file), &bytes.to_string())?;

            let swap = folder.join(if is_version_2() { "memory.swap.max" } else { "memory.swappiness" });
            if swap.exists() {
                write(&swap, "0")?;
            }
        }

        Ok(cgroup)
    }

    /// Changes the CPU quota of a cgroup that was created with one. `None` lifts it.
    ///
    /// # Errors
    /// The kernel refuses the value.
    pub fn set_quota(&self, cores: Option<f64>) -> Result<()> {
        let (name, unlimited) = if is_version_2() { ("cpu.max", "max") } else { ("cpu.cfs_quota_us", "-1") };
        let quota = cores.map_or(unlimited.to_owned(), |cores| format!("{:.0}", cores * CPU_PERIOD_US));

        let files = self.folders.iter().map(|folder| folder.join(name));
        files.filter(|file| file.exists()).try_for_each(|file| write(&file, &quota))
    }

    fn add_controller(&mut self, controller: &str, name: &str) -> Result<PathBuf> {
        let folder = parent_for(controller)?.join(name);
        if !self.folders.contains(&folder) {
            fs::create_dir(&folder).context(|| format!("creating the cgroup {}", folder.display()))?;
            self.folders.push(folder.clone());
        }

        Ok(folder)
    }

    /// The words to put before a command, so that it runs in the cgroups from its start, when it reads its limits.
    pub fn launcher(&self) -> Vec<String> {
        let enter = |folder: &PathBuf| {
            ["sh", "-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#, &folder.to_string_lossy()].map(str::to_owned)
        };

        self.folders.iter().flat_map(enter).collect()
    }

    /// The number of processes that the kernel has killed for lack of memory.
    pub fn oom_kills(&self) -> u64 {
        self.counter(if is_version_2() { "memory.events" } else { "memory.oom_control" }, "oom_kill ")
    }

    /// The number of periods of 100 ms in which the quota ran out.
    pub fn throttled_periods(&self) -> u64 {
        self.counter("cpu.stat", "nr_throttled ")
    }

    fn counter(&self, file: &str, prefix: &str) -> u64 {
        let texts = self.folders.iter().filter_map(|folder| fs::read_to_string(folder.join(file)).ok());
        texts.filter_map(|text| text.lines().find_map(|line| line.strip_prefix(prefix)?.parse::<u64>().ok())).sum()
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        for folder in &self.folders {
            // An empty cgroup that stays behind does no harm.
            let _ = fs::remove_dir(folder);
        }
    }
}

fn is_version_2() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

/// In version 1, this process's own cgroup. In version 2 the root, because no other cgroup can have both processes and
/// children with limits.
fn parent_for(controller: &str) -> Result<PathBuf> {
    let root = Path::new(ROOT);
    if is_version_2() {
        write(&root.join("cgroup.subtree_control"), &format!("+{controller}"))?;
        return Ok(root.to_owned());
    }

    let mount = root.join(controller);
    let memberships = fs::read_to_string("/proc/self/cgroup").context(|| "reading /proc/self/cgroup".into())?;
    let own = memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(":/")?;
        controllers.split([':', ',']).any(|name| name == controller).then(|| mount.join(path))
    });

    // A container has its own cgroup at the mount point.
    Ok(own.filter(|folder| folder.exists()).unwrap_or(mount))
}

fn write(file: &Path, text: &str) -> Result<()> {
    fs::write(file, text).context(|| format!("writing {text} to {}", file.display()))
}
