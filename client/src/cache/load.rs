//! Loads one value, in a task of its own.
//!
//! ```text
//! permit ─► read again, if a load has just ended ─► claim ─► loader ─► publish ─► store, if the claim is still valid
//! ```
//!
//! Only one of the processes that miss a key loads it. To claim a key, a process asks the server for a *token*. The server
//! gives it to one process at a time, and it becomes void when the key is changed or deleted. So a value that was loaded
//! before a change is never stored after it.
//!
//! A token is not a lock. If its holder has died or takes too long, another process gets the next one. The first value
//! that arrives is stored.

use std::{error::Error, future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::{
    Backend, BackendError, CacheError, Codec, CodecError, Fetched, LoadOptions, Shared, Token, decode_outcome,
    envelope::Envelope,
    flight::{Leader, Outcome, Outer, Permit},
};

/// How often a process that loads a value checks whether another one was faster.
const RIVAL_POLL: Duration = Duration::from_millis(200);

/// A load that has to be done.
pub(super) struct Load {
    /// The mark of the key's flights, taken before the cache was read.
    pub(super) mark: u64,
    /// Whether the cache could be read.
    pub(super) could_read: bool,
    /// For a background refresh: when the old value was loaded.
    pub(super) refreshes_ms: Option<u64>,
    pub(super) options: LoadOptions,
    /// The load around this one, if the caller is a loader itself.
    pub(super) outer: Option<Arc<Outer>>,
}

/// Whether and how the loaded value may be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    /// Store the value unconditionally, because leases are turned off, or the server has none.
    Always,
    /// Store the value with this token, unless the key has changed.
    Token(Token),
    /// Do not store the value: the cache could not be read, or another process will store it.
    Nothing,
}

impl From<Token> for Claim {
    fn from(token: Token) -> Self {
        if token == Token::UNCHECKED { Self::Always } else { Self::Token(token) }
    }
}

/// The outcome of a claim.
enum Claimed {
    /// This process loads the value.
    Load(Claim),
    /// This process loads the value, although another one has begun before. That one may only be slow.
    Rival(Claim),
    /// Another process has loaded this value.
    Filled(Envelope),
    /// Another process is refreshing the value, and no caller waits for the result.
    Refreshing,
}

/// The callers that wait for a load: the one that started it, and the followers of its flight.
struct Waiters<'a, T> {
    caller: oneshot::Sender<Result<Option<T>, CacheError>>,
    leader: &'a Leader,
}

impl<T> Waiters<'_, T> {
    /// Sends the loaded value to the caller, and its encoded form to the followers.
    fn hand_out(self, value: Option<T>, shared: Outcome) {
        let _ = self.caller.send(Ok(value));
        self.leader.publish(shared);
    }

    /// Sends a value that was found in the cache to the caller and the followers.
    fn share<C: Codec<T>>(self, envelope: Envelope, options: &LoadOptions) {
        let _ = self.caller.send(decode_outcome::<C, T>(&envelope, options));
        self.leader.publish(Ok(envelope));
    }

    fn fail(self, error: CacheError) {
        let _ = self.caller.send(Err(error.clone()));
        self.leader.publish(Err(error));
    }
}

impl Load {
    /// Runs the load in a task, so that it continues if the caller gives up. The caller gets the value itself and not a
    /// decoded copy, because not every value can be encoded.
    pub(super) fn spawn<B, C, T, E, F, Fut>(
        self,
        shared: Arc<Shared<B>>,
        leader: Leader,
        loader: F,
    ) -> oneshot::Receiver<Result<Option<T>, CacheError>>
    where
        B: Backend,
        C: Codec<T>,
        T: Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>>,
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<Option<T>, E>> + Send + 'static,
    {
        let span = tracing::debug_span!("cache_load");
        let (caller, outcome) = oneshot::channel();
        let load = async move { self.run::<B, C, T, E, F, Fut>(&shared, &leader, loader, caller).await };
        tokio::spawn(load.instrument(span));
        outcome
    }

    async fn run<B, C, T, E, F, Fut>(
        self,
        shared: &Arc<Shared<B>>,
        leader: &Leader,
        loader: F,
        caller: oneshot::Sender<Result<Option<T>, CacheError>>,
    ) where
        B: Backend,
        C: Codec<T>,
        T: Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>>,
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<Option<T>, E>> + Send + 'static,
    {
        let (waiters, until) = (Waiters { caller, leader }, Instant::now() + self.options.load_timeout);
        let permit = match shared.permit(leader.permit(&shared.limit, self.outer.as_ref()), &self.options, until).await
        {
            Ok(permit) => permit,
            Err(error) => return waiters.fail(error),
        };
        if leader.may_be_cached_since(self.mark)
            && let Some(envelope) = self.read_again::<B, C, T>(shared, leader.key()).await
        {
            return waiters.share::<C>(envelope, &self.options);
        }
        let claim_began = Instant::now();
        let (claim, has_rival) = match self.claim::<B, C, T>(shared, leader.key(), until).await {
            Claimed::Load(claim) => (claim, false),
            Claimed::Rival(claim) => (claim, true),
            Claimed::Filled(envelope) => return waiters.share::<C>(envelope, &self.options),
            // Followers that joined meanwhile see that the flight has ended. One of them starts the next one.
            Claimed::Refreshing => return,
        };
        // The wait for another process takes nothing from the time of this load, or a slow load could never end.
        let (loaded, load_time) = tokio::select! {
            biased;
            loaded = shared.load(loader, &permit, &self.options, until + claim_began.elapsed()) => loaded,
            envelope = self.value_of_rival::<B, C, T>(shared, leader.key()), if has_rival => {
                waiters.share::<C>(envelope, &self.options);
                return shared.store(leader, claim, None).await;
            }
        };
        drop(permit);
        let mut to_store = None;
        match loaded {
            Ok(value) => match value.as_ref().map(C::encode).transpose() {
                Ok(payload) => {
                    let (envelope, ttl) = shared.seal(C::ID, payload.map(Bytes::from), load_time, &self.options);
                    waiters.hand_out(value, Ok(envelope.clone()));
                    to_store = Some((envelope, ttl));
                }
                Err(error) => {
                    shared.count_unencodable(&error);
                    waiters.hand_out(value, Err(CacheError::Encode(error)));
                }
            },
            Err(error) => waiters.fail(error),
        }
        shared.store(leader, claim, to_store).await;
    }

    /// Claims the key. If another process has claimed it, waits for the value.
    async fn claim<B: Backend, C: Codec<T>, T>(&self, shared: &Arc<Shared<B>>, key: &Bytes, until: Instant) -> Claimed {
        let Some(options) = self.options.lease else {
            return Claimed::Load(Claim::Always);
        };
        if !self.could_read {
            return Claimed::Load(Claim::Nothing);
        }
        // The first holder of the token may die, and then the next one.
        let patience = until.min(Instant::now() + 2 * options.wait);
        let mut has_waited = false;
        loop {
            let Ok(Fetched { value, token }) = shared.fetch(key, options.wait).await else {
                return Claimed::Load(Claim::Nothing);
            };
            if let Some(envelope) = value.and_then(|bytes| self.newer::<B, C, T>(shared, &bytes))
                && !(token.is_some() && self.was_hidden(shared, &envelope, until))
            {
                shared.release(key, token).await;
                return Claimed::Filled(envelope);
            }
            match token {
                Some(token) if has_waited => return Claimed::Rival(token.into()),
                Some(token) => return Claimed::Load(token.into()),
                None if self.refreshes_ms.is_some() => return Claimed::Refreshing,
                None if Instant::now() >= patience => return Claimed::Rival(Claim::Nothing),
                None => {}
            }
            if !std::mem::replace(&mut has_waited, true) {
                shared.metrics.counters.lease_waits.increment();
            }
            // Half of the interval is random, so that processes do not ask at the same time.
            let poll = options.poll.max(Duration::from_millis(1));
            sleep(poll.mul_f64(0.5 + 0.5 * fastrand::f64())).await;
        }
    }

    /// Waits until another process has stored the value.
    async fn value_of_rival<B: Backend, C: Codec<T>, T>(&self, shared: &Arc<Shared<B>>, key: &Bytes) -> Envelope {
        loop {
            sleep(RIVAL_POLL).await;
            if let Some(envelope) = self.read_again::<B, C, T>(shared, key).await {
                return envelope;
            }
        }
    }

    /// Whether the value was there when the caller read nil. A rule of the shield asks for a new value in this way. A wrong
    /// clock costs one load.
    fn was_hidden<B>(&self, shared: &Shared<B>, envelope: &Envelope, until: Instant) -> bool {
        let since_read = (until - self.options.load_timeout).elapsed() + shared.read_timeout;
        let age = Duration::from_millis((shared.now_ms)().saturating_sub(envelope.created_ms));
        self.refreshes_ms.is_none() && age > since_read
    }

    /// Reads the key again. Returns the value if it was stored after the caller's first read.
    async fn read_again<B: Backend, C: Codec<T>, T>(&self, shared: &Arc<Shared<B>>, key: &Bytes) -> Option<Envelope> {
        let bytes = shared.read(key).await.ok()??;
        self.newer::<B, C, T>(shared, &bytes)
    }

    /// Returns the envelope of stored bytes if the value is valid, can be decoded, and is not the one that the caller
    /// has read before.
    pub(super) fn newer<B: Backend, C: Codec<T>, T>(&self, shared: &Shared<B>, bytes: &Bytes) -> Option<Envelope> {
        let envelope = shared.open(bytes, C::ID, &self.options)?;
        let is_fresh = envelope.is_fresh((shared.now_ms)());
        let is_decodable = envelope.payload.as_deref().is_none_or(|payload| C::decode(payload).is_ok());
        (is_fresh && is_decodable && self.refreshes_ms != Some(envelope.created_ms)).then_some(envelope)
    }
}

impl<B: Backend> Shared<B> {
    /// Waits for a permit, at the latest until `until`. Counts the load as shed if it gets none.
    pub(super) async fn permit(
        &self,
        permit: impl Future<Output = Result<Permit, CacheError>>,
        options: &LoadOptions,
        until: Instant,
    ) -> Result<Permit, CacheError> {
        let permit = timeout_at(until, permit).await.unwrap_or(Err(CacheError::TimedOut(options.load_timeout)));
        permit.inspect_err(|_| self.metrics.counters.shed.increment())
    }

    /// Runs a loader that has a permit. Returns its result and how long it took.
    async fn load<T, E, F, Fut>(
        &self,
        loader: F,
        permit: &Permit,
        options: &LoadOptions,
        until: Instant,
    ) -> (Result<Option<T>, CacheError>, Duration)
    where
        T: Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>>,
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<Option<T>, E>> + Send + 'static,
    {
        self.metrics.counters.loads.increment();
        let loader = async move { loader().await.map_err(Into::into) };
        self.call(loader, permit, options, until).await
    }

    /// Loads a value for one caller only, and does not store it. Used if the result of another caller's load cannot be
    /// shared. The limit on concurrent loads applies.
    pub(super) async fn load_alone<T, E, F, Fut>(
        &self,
        loader: F,
        options: &LoadOptions,
        outer: Option<&Arc<Outer>>,
    ) -> Result<Option<T>, CacheError>
    where
        T: Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>>,
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = Result<Option<T>, E>> + Send + 'static,
    {
        let until = Instant::now() + options.load_timeout;
        let permit = self.permit(self.limit.acquire(outer), options, until).await?;
        self.load(loader, &permit, options, until).await.0
    }

    /// Runs a loader in a task of its own, which catches panics, and measures its duration.
    pub(super) async fn call<V: Send + 'static>(
        &self,
        loader: impl Future<Output = Result<V, Box<dyn Error + Send + Sync>>> + Send + 'static,
        permit: &Permit,
        options: &LoadOptions,
        until: Instant,
    ) -> (Result<V, CacheError>, Duration) {
        let started = Instant::now();
        let task = AbortOnDropHandle::new(tokio::spawn(permit.around(loader).in_current_span()));
        let loaded = match timeout_at(until, task).await {
            Ok(Ok(loaded)) => loaded.map_err(|error| CacheError::Load(Arc::from(error))),
            Ok(Err(failed)) if failed.is_panic() => Err(CacheError::Panicked),
            Ok(Err(_)) => Err(CacheError::Abandoned),
            Err(_) => Err(CacheError::TimedOut(options.load_timeout)),
        };
        let load_time = started.elapsed();
        self.metrics.load_time.record(load_time);
        if loaded.is_err() {
            self.metrics.counters.load_failures.increment();
        }
        (loaded, load_time)
    }

    /// Counts a value that cannot be encoded. Each request for such a key reaches the origin, so the first one is
    /// logged.
    pub(super) fn count_unencodable(&self, error: &CodecError) {
        self.metrics.counters.unencodable.increment();
        self.unencodable_logged.call_once(|| {
            tracing::warn!(%error, "a loaded value cannot be encoded: it is returned, but not cached");
        });
    }

    /// Reads a key and claims it. Fails after `read_timeout`.
    pub(super) async fn fetch(&self, key: &Bytes, lease: Duration) -> Result<Fetched, BackendError> {
        let fetched = tokio::time::timeout(self.read_timeout, self.backend.fetch(key, lease)).await;
        let fetched = fetched.unwrap_or_else(|_| Err(self.no_reply()));
        fetched.inspect_err(|error| self.count_error(error))
    }

    /// Gives a claim up, so that another process can load the key.
    async fn release(&self, key: &Bytes, token: Option<Token>) {
        if let Some(token) = token
            && let Err(error) = self.backend.release(key, &token).await
        {
            self.count_error(&error);
        }
    }

    /// Stores the loaded value if the claim is still valid. Without a value, gives the claim up.
    pub(super) async fn store(&self, leader: &Leader, claim: Claim, loaded: Option<(Envelope, Duration)>) {
        let key = leader.key();
        // A TTL below a millisecond cannot be stored.
        let loaded = loaded.filter(|(_, ttl)| *ttl >= Duration::from_millis(1) && !leader.is_invalidated());
        let stored = match (claim, loaded) {
            (Claim::Always, Some((envelope, ttl))) => self.store_always(leader, &envelope, ttl).await,
            (Claim::Token(token), Some((envelope, ttl))) => {
                self.backend.fill(key, &token, envelope.encode(), ttl).await.map(drop)
            }
            (Claim::Token(token), None) => return self.release(key, Some(token)).await,
            (Claim::Always | Claim::Nothing, _) => Ok(()),
        };
        if let Err(error) = &stored {
            self.count_error(error);
        }
    }

    async fn store_always(&self, leader: &Leader, envelope: &Envelope, ttl: Duration) -> Result<(), BackendError> {
        self.backend.set(leader.key(), envelope.encode(), ttl).await?;
        if leader.is_invalidated() {
            // The value may have arrived after the delete of the invalidation.
            self.backend.delete(std::slice::from_ref(leader.key())).await?;
        }
        Ok(())
    }
}
