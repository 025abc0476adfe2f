//! Lua scripts, which are sent once and then called by their digest.

use std::sync::{Arc, OnceLock};

use crate::{
    Client, ToArgs, cmd,
    convert::FromValue,
    error::{ClientError, ServerErrorKind},
    request::Cmd,
};

/// A Lua script. Cloning is cheap. Clones share the digest, so the script is loaded only once.
///
/// ```no_run
/// # async fn example(client: rondache_client::Client) -> Result<(), rondache_client::ClientError> {
/// use rondache_client::Script;
///
/// // A limit of calls in a window of time.
/// let limiter = Script::new(
///     "local calls = redis.call('INCR', KEYS[1])
///      if calls == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
///      return calls <= tonumber(ARGV[1])",
/// );
/// let is_allowed: bool = client.run_script(&limiter, "calls:ann", (100, 60_000)).await?;
/// # drop(is_allowed); Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Script {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    text: Box<str>,
    /// The digest that SCRIPT LOAD returned.
    digest: OnceLock<String>,
}

impl Script {
    /// Creates a script from its source text.
    #[must_use]
    pub fn new(text: impl Into<Box<str>>) -> Self {
        Self { inner: Arc::new(Inner { text: text.into(), digest: OnceLock::new() }) }
    }

    /// Returns the source text.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.inner.text
    }
}

impl Client {
    /// Runs a script by its digest. The text is sent only to nodes that do not have the script yet. All keys must be in
    /// one slot. Use `()` for no keys or no arguments.
    ///
    /// # Errors
    /// Returns a [`ClientError`]. An error in the script is [`ClientError::Server`].
    pub async fn run_script<T: FromValue>(
        &self,
        script: &Script,
        keys: impl ToArgs,
        args: impl ToArgs,
    ) -> Result<T, ClientError> {
        let digest = match script.inner.digest.get() {
            Some(digest) => digest,
            None => {
                let digest = self.script_load(script.text()).await?;
                script.inner.digest.get_or_init(|| digest)
            }
        };
        let by_digest: Cmd = cmd::evalsha::<T>(digest, keys, args).into();
        match self.query(by_digest.clone()).await {
            Err(ClientError::Server(error)) if error.kind() == &ServerErrorKind::NoScript => {
                self.query(Cmd::new("EVAL").arg(script.text()).args(by_digest.iter().skip(2))).await
            }
            result => result,
        }
    }
}
