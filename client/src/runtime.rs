//! The runtime for the client's background tasks: the connections, and the refresh of the topology.

use std::{future::pending, pin::pin, time::Duration};

use parking_lot::Mutex;
use tokio::runtime::Handle;

/// Spawns background tasks in the Tokio runtime of the client's first call. If that runtime has ended, the spawner
/// switches to the current caller's runtime. This happens, for example, to a static client in tests.
#[derive(Default)]
pub(crate) struct TaskSpawner {
    /// Locked only to compare and replace the handle.
    handle: Mutex<Option<Handle>>,
}

/// The caller is not in a Tokio runtime, and the runtime that the client used before has ended.
#[derive(Debug)]
pub(crate) struct NoRuntime;

impl TaskSpawner {
    /// Runs a task. The task is dropped when its runtime ends, and must clean up in that case.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> Result<(), NoRuntime> {
        let handle = {
            let mut handle = self.handle.lock();
            if handle.as_ref().is_none_or(has_ended) {
                *handle = Handle::try_current().ok().filter(|current| !has_ended(current));
            }
            handle.clone().ok_or(NoRuntime)?
        };
        handle.spawn(task);
        Ok(())
    }
}

/// Limits a duration to some decades, so that sums of times cannot overflow.
pub(crate) fn clamp_duration(duration: Duration) -> Duration {
    duration.min(Duration::from_secs(1 << 30))
}

/// Returns `None` if `work` takes longer than `limit`. A stall of this process counts for a quarter of the limit at
/// most, so that it is not blamed on a node whose reply is already there.
pub(crate) async fn timeout_while_running<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    for _ in 0..4 {
        if let Ok(done) = tokio::time::timeout(limit / 4, &mut work).await {
            return Some(done);
        }
    }
    None
}

/// Tests whether a runtime has shut down, by spawning a task and seeing whether it is dropped at once. Call it rarely.
fn has_ended(runtime: &Handle) -> bool {
    let task = runtime.spawn(pending::<()>());
    let has_ended = task.is_finished();
    task.abort();
    has_ended
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::{runtime::Builder, sync::oneshot};

    #[test]
    fn tasks_move_to_the_callers_runtime_once_theirs_has_ended() {
        let tasks = TaskSpawner::default();
        assert!(tasks.spawn(async {}).is_err(), "there is no runtime yet");
        for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread(), Builder::new_current_thread()] {
            let runtime = builder.build().expect("a runtime");
            let has_run = runtime.block_on(async {
                let (done, has_run) = oneshot::channel();
                tasks.spawn(async { done.send(()).expect("the test waits") }).expect("a runtime");
                has_run.await
            });
            assert!(has_run.is_ok());
        }
        assert!(tasks.spawn(async {}).is_err(), "the last runtime has ended");
    }
}
