//! The error of a table.

use std::{error::Error, fmt, ops::DerefMut, time::Duration};

use crate::SharedError;

/// The error of a loader, unless the table names another type.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// The error of a loader: any [`Error`], a [`BoxError`], the errors of anyhow and eyre, or a text. Another type of
/// yours needs one line:
///
/// ```
/// #[derive(Debug)]
/// struct NotFound;
///
/// impl rondache_client::cache::LoaderError for NotFound {}
/// ```
///
/// The compiler infers `Kind`. Without it, Rust would not allow implementations for both errors and boxed errors.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the error of a loader",
    note = "implement `std::error::Error` for it, or write `impl LoaderError for {Self} {{}}`"
)]
pub trait LoaderError<Kind = ()>: fmt::Debug + Send + Sync + 'static {
    /// Returns the [`source`](Error::source) of a [`TableError::Load`] with this error.
    fn as_error(&self) -> Option<&(dyn Error + 'static)> {
        None
    }
}

#[diagnostic::do_not_recommend]
impl<E: Error + Send + Sync + 'static> LoaderError<&'static dyn Error> for E {
    fn as_error(&self) -> Option<&(dyn Error + 'static)> {
        Some(self)
    }
}

// With `Deref`, an `Arc<dyn Error>` would be of both kinds, and the compiler could not choose.
#[diagnostic::do_not_recommend]
impl<E: DerefMut<Target = dyn Error + Send + Sync> + fmt::Debug + Send + Sync + 'static> LoaderError<BoxError> for E {
    fn as_error(&self) -> Option<&(dyn Error + 'static)> {
        Some(&**self)
    }
}

impl LoaderError for String {}
impl LoaderError for &'static str {}
impl LoaderError for () {}

/// Why a table has returned no value. A failure of the cache nodes is not an error: the table then calls the loader.
#[derive(Debug)]
#[non_exhaustive]
pub enum TableError<E = BoxError> {
    /// The loader has failed. All callers that waited for the load share its error, which is also the
    /// [`source`](Error::source).
    Load(SharedError<E>),
    /// The loader has panicked. The next call loads again.
    Panicked,
    /// The call's deadline or the loader's timeout has passed.
    TimedOut(Duration),
    /// The queue of loads is full. Reject this request, or raise the limits of the cache.
    Shed,
}

impl<E: fmt::Display> fmt::Display for TableError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Load(error) => write!(f, "loading failed: {error}"),
            Self::Panicked => f.write_str("the loader panicked"),
            Self::TimedOut(limit) => write!(f, "there was no value within {limit:?}"),
            Self::Shed => f.write_str("too many loads run and wait: see `loads_max` and `load_queue_max`"),
        }
    }
}

impl<E: fmt::Debug + fmt::Display> Error for TableError<E> {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Load(error) => error.as_source(),
            Self::Panicked | Self::TimedOut(_) | Self::Shed => None,
        }
    }
}

impl<E> Clone for TableError<E> {
    fn clone(&self) -> Self {
        match self {
            Self::Load(error) => Self::Load(error.clone()),
            Self::Panicked => Self::Panicked,
            Self::TimedOut(limit) => Self::TimedOut(*limit),
            Self::Shed => Self::Shed,
        }
    }
}
