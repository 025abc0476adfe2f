//! Ends the child processes of this program, and only those, however the program ends.
//!
//! Every started server is registered here. Dropping a server ends it; SIGINT and SIGTERM end all of them.

use std::process::{Child, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::process::{Pid, Signal, kill_process};

/// Children that have not been waited for. The lock protects only the list and is held briefly.
static CHILDREN: Mutex<Vec<Child>> = Mutex::new(Vec::new());

fn children() -> MutexGuard<'static, Vec<Child>> {
    CHILDREN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Registers a child and returns its process id.
pub fn register(child: Child) -> u32 {
    let pid = child.id();
    children().push(child);
    pid
}

/// Whether the registered child still runs.
pub fn is_running(pid: u32) -> bool {
    children().iter_mut().find(|child| child.id() == pid).is_some_and(|child| matches!(child.try_wait(), Ok(None)))
}

/// How a registered child has ended. `None` while it runs.
pub fn exit_status(pid: u32) -> Option<ExitStatus> {
    children().iter_mut().find(|child| child.id() == pid)?.try_wait().ok()?
}

/// The process ids of all registered children.
pub fn pids() -> Vec<u32> {
    children().iter().map(Child::id).collect()
}

/// Ends a registered child at once and waits for it. An id that was not registered is ignored.
pub fn kill(pid: u32) {
    let mut children = children();
    if let Some(at) = children.iter().position(|child| child.id() == pid) {
        let mut child = children.swap_remove(at);
        kill_and_reap(&mut child);
    }
}

fn kill_and_reap(child: &mut Child) {
    // An error means that the process has already ended. The wait below collects it either way.
    let _ = child.kill();
    let _ = child.wait();
}

/// Ends every registered child.
pub fn kill_all() {
    for mut child in children().drain(..) {
        kill_and_reap(&mut child);
    }
}

/// Asks a registered child to end by itself (SIGTERM).
pub fn send_sigterm(pid: u32) {
    let registered = children().iter().any(|child| child.id() == pid);
    if let (true, Some(pid)) = (registered, i32::try_from(pid).ok().and_then(Pid::from_raw)) {
        // The process may have ended meanwhile.
        let _ = kill_process(pid, Signal::TERM);
    }
}

/// Watches for SIGINT and SIGTERM on a thread of its own, ends all children and exits.
pub fn install_signal_handler() {
    let watch = || -> std::io::Result<()> {
        use tokio::signal::unix::{SignalKind, signal};
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        runtime.block_on(async {
            let mut interrupt = signal(SignalKind::interrupt())?;
            let mut terminate = signal(SignalKind::terminate())?;
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            Ok(())
        })
    };

    std::thread::spawn(move || {
        if watch().is_ok() {
            kill_all();
            std::process::exit(130);
        }
    });
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;
    use rustix::process::test_kill_process;

    use super::*;

    #[test]
    fn registered_child_is_killed_and_reaped() {
        let child = std::process::Command::new("sleep").arg("600").spawn().expect("sleep starts");
        let process = Pid::from_child(&child);
        let pid = register(child);
        assert!(is_running(pid));

        kill(pid);
        assert!(!is_running(pid));
        assert_eq!(test_kill_process(process), Err(Errno::SRCH));
    }

    #[test]
    fn unregistered_process_is_not_killed() {
        let mut child = std::process::Command::new("sleep").arg("600").spawn().expect("sleep starts");
        kill(child.id());
        send_sigterm(child.id());
        assert!(matches!(child.try_wait(), Ok(None)));
        kill_and_reap(&mut child);
    }
}
