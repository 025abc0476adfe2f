//! The error of a table.

use std::{error::Error, sync::Arc, time::Duration};

/// The error of a loader, unless the table names another type.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// Why a table has returned no value. A failure of the cache nodes is not an error: the table then calls the loader.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TableError<E = BoxError> {
    /// The loader has failed. All callers that waited for the load share its error.
    #[error("loading failed: {0}")]
    Load(Arc<E>),
    /// The loader has panicked. The next call loads again.
    #[error("the loader panicked")]
    Panicked,
    /// The call's deadline or the loader's timeout has passed.
    #[error("there was no value within {0:?}")]
    TimedOut(Duration),
    /// The queue of loads is full. Reject this request, or raise the limits of the cache.
    #[error("too many loads run and wait: see `loads_max` and `load_queue_max`")]
    Shed,
}

impl<E> Clone for TableError<E> {
    fn clone(&self) -> Self {
        match self {
            Self::Load(error) => Self::Load(Arc::clone(error)),
            Self::Panicked => Self::Panicked,
            Self::TimedOut(limit) => Self::TimedOut(*limit),
            Self::Shed => Self::Shed,
        }
    }
}
