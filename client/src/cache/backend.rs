//! The storage interface of the cache, and its implementation for [`Client`].

use std::{error::Error, future::Future, sync::Arc, time::Duration};

use bytes::Bytes;

use crate::{Client, ClientError, Cmd};

/// The error of a [`Backend`].
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct BackendError(pub Arc<dyn Error + Send + Sync>);

impl BackendError {
    /// Wraps any error.
    pub fn new(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(Arc::from(error.into()))
    }
}

impl From<ClientError> for BackendError {
    fn from(error: ClientError) -> Self {
        Self::new(error)
    }
}

/// The right to load a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token(pub Bytes);

impl Token {
    /// What a server without leases gives to every process. The value is then stored with [`Backend::set`].
    pub const UNCHECKED: Self = Self(Bytes::new());
}

/// A key that a process wants to load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetched {
    /// Its present value.
    pub value: Option<Bytes>,
    /// Present if this process is the one that loads it.
    pub token: Option<Token>,
}

impl Fetched {
    /// Creates the result of [`Backend::fetch`].
    #[must_use]
    pub fn new(value: Option<Bytes>, token: Option<Token>) -> Self {
        Self { value, token }
    }
}

/// A store of bytes with TTLs. [`Client`] implements it, and so does the near cache.
pub trait Backend: Send + Sync + 'static {
    /// Returns the value of a key, or `None` if there is none.
    fn get(&self, key: &Bytes) -> impl Future<Output = Result<Option<Bytes>, BackendError>> + Send;

    /// Returns the values of several keys, in the order of the keys.
    fn get_many(&self, keys: &[Bytes]) -> impl Future<Output = Result<Vec<Option<Bytes>>, BackendError>> + Send;

    /// Stores a value that expires after `ttl`.
    fn set(&self, key: &Bytes, value: Vec<u8>, ttl: Duration) -> impl Future<Output = Result<(), BackendError>> + Send;

    /// Reads a key in order to load it. Only one process gets a token at a time, until `lease` has passed. It becomes void
    /// when the key is changed or removed.
    fn fetch(&self, key: &Bytes, lease: Duration) -> impl Future<Output = Result<Fetched, BackendError>> + Send;

    /// Stores a value that was loaded with a token, and that expires after `ttl`. Returns `false` if the token is void.
    fn fill(
        &self,
        key: &Bytes,
        token: &Token,
        value: Vec<u8>,
        ttl: Duration,
    ) -> impl Future<Output = Result<bool, BackendError>> + Send;

    /// Gives a token back without a value, so that another process gets the next one.
    fn release(&self, key: &Bytes, token: &Token) -> impl Future<Output = Result<(), BackendError>> + Send;

    /// Removes keys.
    fn delete(&self, keys: &[Bytes]) -> impl Future<Output = Result<(), BackendError>> + Send;
}

impl Backend for Client {
    async fn get(&self, key: &Bytes) -> Result<Option<Bytes>, BackendError> {
        match self.query(Cmd::new("GET").arg(&key[..])).await {
            // As for MGET, a key of another type counts as missing.
            Err(error) if error.code() == Some("WRONGTYPE") => Ok(None),
            value => Ok(value?),
        }
    }

    async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, BackendError> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        Ok(self.query(Cmd::new("MGET").args(keys.iter().map(|key| &key[..]))).await?)
    }

    async fn set(&self, key: &Bytes, value: Vec<u8>, ttl: Duration) -> Result<(), BackendError> {
        let cmd = Cmd::with_capacity("SET", key.len() + value.len() + 48);
        Ok(self.query(cmd.arg(&key[..]).arg(&value[..]).arg("PX").arg(px(ttl))).await?)
    }

    async fn fetch(&self, key: &Bytes, lease: Duration) -> Result<Fetched, BackendError> {
        let cmd = Cmd::new("FETCH").arg(&key[..]).arg("WAIT").arg(0).arg("RENEW").arg("LEASE").arg(px(lease));
        match self.query::<(Option<Bytes>, Option<Bytes>, i64)>(cmd).await {
            Ok((value, token, _)) => Ok(Fetched::new(value, token.map(Token))),
            // Valkey and Redis.
            Err(ClientError::Server(error)) if error.text().contains("unknown command") => {
                Ok(Fetched::new(None, Some(Token::UNCHECKED)))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn fill(&self, key: &Bytes, token: &Token, value: Vec<u8>, ttl: Duration) -> Result<bool, BackendError> {
        let cmd = Cmd::with_capacity("FILL", key.len() + value.len() + 64);
        Ok(self.query(cmd.arg(&key[..]).arg(&token.0[..]).arg(&value[..]).arg("PX").arg(px(ttl))).await?)
    }

    async fn release(&self, key: &Bytes, token: &Token) -> Result<(), BackendError> {
        Ok(self.query::<i64>(Cmd::new("RELEASE").arg(&key[..]).arg(&token.0[..])).await.map(drop)?)
    }

    async fn delete(&self, keys: &[Bytes]) -> Result<(), BackendError> {
        if keys.is_empty() {
            return Ok(());
        }
        Ok(self.query(Cmd::new("DEL").args(keys.iter().map(|key| &key[..]))).await?)
    }
}

/// Returns a TTL for PX: whole milliseconds, at least one.
fn px(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).clamp(1, i64::MAX as u64 / 2)
}
