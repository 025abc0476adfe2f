//! An error that several callers get.

use std::{error::Error, fmt, ops::Deref, sync::Arc};

/// Returns a value as the first link of a chain of errors, if it is one.
pub(crate) type AsError<E> = fn(&E) -> Option<&(dyn Error + 'static)>;

/// An error that several callers get. It dereferences to the error, and cloning is cheap.
///
/// Unlike an [`Arc`], it is no link in the chain of [`Error::source`]. So `downcast_ref` finds the error itself there.
pub struct SharedError<E> {
    error: Arc<E>,
    as_error: AsError<E>,
}

impl<E> SharedError<E> {
    pub(crate) fn new(error: E, as_error: AsError<E>) -> Self {
        Self { error: Arc::new(error), as_error }
    }

    #[cfg(feature = "cache")]
    pub(crate) fn as_source(&self) -> Option<&(dyn Error + 'static)> {
        (self.as_error)(&self.error)
    }
}

impl<E> Clone for SharedError<E> {
    fn clone(&self) -> Self {
        Self { error: Arc::clone(&self.error), as_error: self.as_error }
    }
}

impl<E> Deref for SharedError<E> {
    type Target = E;

    fn deref(&self) -> &E {
        &self.error
    }
}

impl<E> AsRef<E> for SharedError<E> {
    fn as_ref(&self) -> &E {
        &self.error
    }
}

impl<E: fmt::Debug> fmt::Debug for SharedError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl<E: fmt::Display> fmt::Display for SharedError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}
