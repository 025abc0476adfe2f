//! Waits for several futures in the same task.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

/// Waits for all futures, and returns their outputs in order. Each wake-up polls all remaining futures, so use it only
/// for a few.
pub(crate) struct JoinAll<F: Future> {
    parts: Vec<MaybeDone<F>>,
}

enum MaybeDone<F: Future> {
    Running(Pin<Box<F>>),
    Done(F::Output),
}

/// Returns a future that waits for all of `futures`.
pub(crate) fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> JoinAll<F> {
    JoinAll { parts: futures.into_iter().map(|future| MaybeDone::Running(Box::pin(future))).collect() }
}

/// Like [`join_all`] for any number of items. Only a few hundred futures run at once.
#[cfg(feature = "cache")]
pub(crate) async fn join_in_chunks<T, F: Future>(
    mut items: impl ExactSizeIterator<Item = T>,
    work: impl Fn(T) -> F,
) -> Vec<F::Output> {
    const CHUNK_LEN: usize = 256;
    let mut outputs = Vec::with_capacity(items.len());
    while items.len() > 0 {
        let turn = join_all(items.by_ref().take(CHUNK_LEN).map(&work));
        outputs.append(&mut turn.await);
    }
    outputs
}

// The futures are boxed, and outputs are never pinned.
impl<F: Future> Unpin for JoinAll<F> {}

impl<F: Future> Future for JoinAll<F> {
    type Output = Vec<F::Output>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut all_done = true;
        for part in &mut self.parts {
            if let MaybeDone::Running(future) = part {
                match future.as_mut().poll(cx) {
                    Poll::Ready(output) => *part = MaybeDone::Done(output),
                    Poll::Pending => all_done = false,
                }
            }
        }
        if !all_done {
            return Poll::Pending;
        }
        let done = self.parts.drain(..).filter_map(|part| match part {
            MaybeDone::Done(output) => Some(output),
            MaybeDone::Running(_) => None,
        });
        Poll::Ready(done.collect())
    }
}
