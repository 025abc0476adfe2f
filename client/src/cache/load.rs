//! The state of a table, and the tasks that load its values. These tasks keep running if a caller times out or is
//! cancelled.
//!
//! ```text
//!   ┌─► permit ─► FETCH ─┬─ a value ─────────────────────────────────────────► the callers
//!   │                    ├─ a token ───► loader ─► FILL ─────────────────────► the callers
//!   │                    ├─ a failure ─► loader ─► keep it here for a second ► the callers
//!   └────── pause ◄──────┴─ another process is loading
//! ```
//! A task gets its permit before it asks for the lease token, so that no process holds a lease while it waits in its
//! queue.

use std::{
    fmt::Debug,
    pin::Pin,
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use bytes::Bytes;
use moka::policy::EvictionPolicy;
use rondache_protocol::time::UnixTime;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::{
    codec::{Codec, CodecError},
    envelope::{Envelope, ExpiryTimes, VERSIONS_MAX, clamped_millis},
    error::TableError,
    flight::{Flight, Flights, LogicalTime, ValueWithExpiry},
    limit::{Permit, WarningLimit},
    local::LocalMemory,
    shared::CacheState,
    store::{Failure, Fetched, InvalidationListener, Release, Target, Token, TrackingGuarantee},
    tags::{self, TAGS_MAX},
};
use crate::{
    error::shared::{AsError, SharedError},
    join::join_in_chunks,
    metrics::cache::TableMetrics,
    runtime::clamp_duration,
};

/// The largest share by which a TTL is shortened, so that values which were loaded together do not expire together.
const TTL_JITTER_MAX: f64 = 0.1;
/// A process waits at least this long for another process's load. Then it may take over the lease and load the value
/// itself. This holds even if the nodes' `LEASE` is shorter.
const LEASE_MIN: Duration = Duration::from_secs(5);
/// After this many changes of its tags, a job no longer waits for other processes.
const STAMP_CHANGES_MAX: usize = 2;
/// The longest interval between two polls for a value that another process is loading.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);
/// How long this process keeps a value that it could not store in the nodes. The time is short, because no other
/// process can invalidate that value.
const UNSTORED_VALUE_TTL: Duration = Duration::from_secs(1);
/// The memory limit for a table's values that could not be stored. Each value counts as its encoded length plus
/// [`ENTRY_OVERHEAD_BYTES`].
const UNSTORED_BYTES_MAX: u64 = 16 << 20;
const ENTRY_OVERHEAD_BYTES: usize = 512;
const FAILED_KEYS_MAX: u64 = 10_000;
/// A value that cannot be encoded counts as this many bytes towards `UNSTORED_BYTES_MAX`.
const ASSUMED_UNENCODABLE_BYTES: usize = 256 << 10;

/// Returns one value for each key. It gets exactly one key unless [`Settings::loads_batches`] is set.
pub(super) type Loader<K, V, E> =
    Box<dyn Fn(Vec<K>) -> Pin<Box<dyn Future<Output = Result<Vec<V>, E>> + Send>> + Send + Sync>;
type TagsFn<K> = Box<dyn Fn(&K) -> Vec<String> + Send + Sync>;
type ValueTtlFn<V> = Box<dyn Fn(&V) -> Duration + Send + Sync>;

/// The settings of a table. The methods of `TableBuilder` describe the fields.
pub(super) struct Settings<K, V> {
    pub(super) name: String,
    pub(super) ttl: Duration,
    pub(super) ttl_of: Option<ValueTtlFn<V>>,
    pub(super) tags: Option<TagsFn<K>>,
    pub(super) stale_while_revalidate: Option<Duration>,
    pub(super) stale_if_error: Option<Duration>,
    pub(super) load_timeout: Duration,
    pub(super) version: u16,
    pub(super) local_entries: u64,
    pub(super) loads_batches: bool,
}

impl<K, V> Settings<K, V> {
    /// The longest time from the start of a load to the end of its value.
    pub(super) fn life_ms(&self) -> u64 {
        self.expiry_times(self.ttl, 0.0, UnixTime::ZERO).kept_until.as_ms() + clamped_millis(self.load_timeout)
    }

    /// Returns the expiry times of a value whose TTL is shortened by the share `jitter`.
    pub(super) fn expiry_times(&self, ttl: Duration, jitter: f64, now: UnixTime) -> ExpiryTimes {
        let fresh_until = now + clamped_millis(clamp_duration(ttl).mul_f64(1.0 - jitter));
        let stale_until = fresh_until + clamped_millis(self.stale_while_revalidate.unwrap_or(ttl / 10));
        let kept_until = stale_until.max(fresh_until + clamped_millis(self.stale_if_error.unwrap_or(ttl)));
        if ttl.is_zero() { ExpiryTimes::all_at(now) } else { ExpiryTimes { fresh_until, stale_until, kept_until } }
    }
}

/// A decoded value in local memory.
pub(super) struct LocalValue<V> {
    pub(super) value: V,
    pub(super) until: Instant,
    pub(super) tracked: TrackingGuarantee,
}

/// A loaded value that could not be stored in the nodes, and is kept briefly in this process.
pub(super) struct UnstoredValue<V> {
    pub(super) dated: ValueWithExpiry<V>,
    pub(super) until: Instant,
    pub(super) failure: Failure,
    /// The keys of its tags. The value is void if this process has invalidated one since `load_began_at`.
    pub(super) tags: Vec<Bytes>,
    pub(super) load_began_at: LogicalTime,
}

/// The state that the clones of a table share.
pub(super) struct TableState<K, V, E> {
    pub(super) cache: Arc<CacheState>,
    pub(super) settings: Settings<K, V>,
    /// The prefix of the table's keys in the store.
    pub(super) prefix: String,
    pub(super) metrics: Arc<TableMetrics>,
    pub(super) flights: Flights<V, E>,
    pub(super) local: Option<LocalMemory<LocalValue<V>>>,
    pub(super) unstored: LocalMemory<UnstoredValue<V>>,
    /// When the last load of a key failed.
    pub(super) failed_at: LocalMemory<Instant>,
    loader: Loader<K, V, E>,
    as_error: AsError<E>,
    codec: u8,
    encode: fn(&V) -> Result<Vec<u8>, CodecError>,
    decode: fn(&[u8]) -> Result<V, CodecError>,
    warnings: WarningLimit,
}

/// A key whose value a task has to fetch or load.
pub(super) struct LoadJob<K, V, E> {
    pub(super) key: K,
    pub(super) flight: Arc<Flight<V, E>>,
    /// The stored bytes that this job should replace: the value needs a refresh, or this table cannot decode it.
    pub(super) stored: Option<Bytes>,
    /// Whether the job waits while another client holds the lease. If not, it loads without a lease.
    pub(super) may_wait: bool,
    /// The different digests of its stamps that the job has seen while it waited.
    pub(super) seen_stamps: Vec<u64>,
}

/// A key's lease token, the digest of its stamps, and the values that other table versions have stored in that key.
/// Those values are written back together with the new value.
type Lease = Result<(Token, u64, Vec<Envelope>), Failure>;

enum NextJobStep {
    Done,
    Wait,
    Load(Lease),
}

/// A loaded value, and its encoded form for the store (`None` if encoding failed).
type Loaded<V> = (ValueWithExpiry<V>, Option<Envelope>);

impl<K: Clone + Send + Sync + 'static, V: Clone + Send + Sync + 'static, E: Debug + Send + Sync + 'static>
    TableState<K, V, E>
{
    pub(super) fn new<C: Codec<V>>(
        cache: Arc<CacheState>,
        settings: Settings<K, V>,
        as_error: AsError<E>,
        loader: Loader<K, V, E>,
    ) -> Arc<Self> {
        let metrics = Arc::clone(cache.metrics.lock().entry(settings.name.clone()).or_default());
        if settings.local_entries > 0 && settings.tags.is_some() {
            tracing::warn!(table = settings.name, "a table with tags uses no local memory");
        }

        let core = Arc::new(Self {
            prefix: format!("{}{}:", cache.prefix, settings.name),
            flights: Flights::new(),
            local: (settings.local_entries > 0 && settings.tags.is_none())
                .then(|| LocalMemory::new(settings.local_entries, EvictionPolicy::tiny_lfu())),
            unstored: LocalMemory::new(UNSTORED_BYTES_MAX, EvictionPolicy::lru()),
            failed_at: LocalMemory::new(FAILED_KEYS_MAX, EvictionPolicy::lru()),
            codec: C::ID,
            encode: C::encode,
            decode: C::decode,
            warnings: WarningLimit::default(),
            cache,
            settings,
            metrics,
            loader,
            as_error,
        });
        core.cache.tables.add(Arc::<Self>::downgrade(&core));
        core
    }

    /// The keys of a value's tags. `None`: the table has no tags, or the value has too many.
    pub(super) fn tags_of(&self, key: &K) -> Option<Vec<Bytes>> {
        let tags = self.settings.tags.as_ref()?(key);
        if tags.len() > TAGS_MAX && self.warnings.is_due() {
            tracing::warn!(table = self.settings.name, "a value with more than {TAGS_MAX} tags is not cached");
        }
        (tags.len() <= TAGS_MAX).then(|| tags.iter().map(|tag| self.cache.key_of_tag(tag)).collect())
    }

    /// The digest of each job's stamps. After a failure its value must be neither read from the store nor written to it.
    async fn stamps_of(&self, jobs: &[LoadJob<K, V, E>]) -> Vec<Result<u64, Failure>> {
        if self.settings.tags.is_none() {
            return vec![Ok(0); jobs.len()];
        }
        let of_jobs = Vec::from_iter(jobs.iter().map(|job| self.tags_of(&job.key)));
        let all = of_jobs.iter().flatten().flatten().cloned().collect();
        let stamps = tags::read_or_make(&self.cache.store, all, self.settings.life_ms()).await;

        let stamp_of = |tag: &Bytes| stamps[tag].as_ref().map_err(|failure| *failure);
        of_jobs.into_iter().map(|of_job| tags::digest(of_job.ok_or(Failure::Refused)?.iter().map(stamp_of))).collect()
    }

    /// Decodes the newest value in a stored key that has this table's codec and version.
    pub(super) fn decode_stored(&self, stored: &Bytes) -> Option<(ValueWithExpiry<V>, Envelope)> {
        Envelope::decode_all(stored).find_map(|envelope| {
            let is_own = (envelope.codec, envelope.version) == (self.codec, self.settings.version)
                && (envelope.stamps != 0) == self.settings.tags.is_some();
            let value = is_own.then(|| (self.decode)(&envelope.payload).ok())??;
            // Apply this table's TTL: the process that wrote the value may use a longer one.
            let life = envelope.life.capped(self.settings.expiry_times(self.settings.ttl, 0.0, envelope.loaded_at));
            Some((ValueWithExpiry { value, life }, envelope))
        })
    }

    /// Starts the tasks for these jobs. `outer` is the permit of the caller, if the caller is itself a loader.
    pub(super) fn spawn_jobs(self: &Arc<Self>, mut jobs: Vec<LoadJob<K, V, E>>, outer: Option<&Arc<Permit>>) {
        while !jobs.is_empty() {
            let jobs = jobs.split_off(if self.settings.loads_batches { 0 } else { jobs.len() - 1 });
            let place = self.cache.limit.try_reserve_queue_place();
            // Reject the load if the queue is full. Loads that start inside a loader are exempt, because the number of
            // running loaders is already limited.
            if place.is_none() && self.cache.limit.borrowable_permit(outer).is_none() {
                self.metrics.counters.shed.add(jobs.len() as u64);
                jobs.iter().for_each(|job| job.flight.publish(Err(TableError::Shed), LogicalTime::now()));
                continue;
            }

            let run = Arc::clone(self).run_jobs(jobs, outer.cloned());
            let span = tracing::debug_span!("cache_load", table = self.settings.name).or_current();
            tokio::spawn(async { (run.await, drop(place)) }.instrument(span));
        }
    }

    async fn run_jobs(self: Arc<Self>, mut jobs: Vec<LoadJob<K, V, E>>, outer: Option<Arc<Permit>>) {
        let mut loads = JoinSet::new();
        let mut pause = POLL_INTERVAL_MAX / 16;
        for round in 0u64.. {
            let permit = self.cache.limit.acquire_permit(Arc::as_ptr(&self).addr(), outer.as_ref()).await;
            let asked_at = LogicalTime::now();
            let stamps = self.stamps_of(&jobs).await;
            let steps = join_in_chunks(jobs.iter_mut().zip(stamps), |(job, stamps)| {
                self.fetch_value_or_lease(job, stamps, asked_at)
            })
            .await;

            let mut leased = Vec::new();
            for (job, next) in std::mem::take(&mut jobs).into_iter().zip(steps) {
                match next {
                    NextJobStep::Load(lease) => leased.push((job, lease)),
                    NextJobStep::Wait if job.flight.progress.receiver_count() > 0 => jobs.push(job),
                    NextJobStep::Wait | NextJobStep::Done => {}
                }
            }

            if leased.is_empty() {
                drop(permit);
            } else {
                loads.spawn(Arc::clone(&self).load(leased, permit).in_current_span());
            }

            if jobs.is_empty() {
                break;
            } else if round == 0 {
                self.metrics.counters.lease_waits.add(jobs.len() as u64);
            }

            // Half of the pause is random, so that the same process does not always poll first.
            sleep(pause.mul_f64(0.5 + fastrand::f64() / 2.0)).await;
            pause = POLL_INTERVAL_MAX.min(2 * pause);
        }

        while loads.join_next().await.is_some() {}
    }

    /// Asks the store for the key's value or lease token. If several tasks work on the same `Flight`, only one asks,
    /// and the others wait.
    async fn fetch_value_or_lease(
        &self,
        job: &mut LoadJob<K, V, E>,
        stamps: Result<u64, Failure>,
        asked_at: LogicalTime,
    ) -> NextJobStep {
        if job.flight.is_claimed.swap(true, SeqCst) {
            return if job.flight.progress.borrow().is_over { NextJobStep::Done } else { NextJobStep::Wait };
        }
        let stamps = match stamps {
            Ok(stamps) => stamps,
            Err(failure) => return NextJobStep::Load(Err(failure)),
        };

        let store = &self.cache.store;
        let name = job.flight.name.clone();
        // If tags change faster than loads end, no process can use another's value, and they would load in turn.
        let is_in_vain = job.seen_stamps.len() > STAMP_CHANGES_MAX;
        job.seen_stamps.extend((!is_in_vain && !job.seen_stamps.contains(&stamps)).then_some(stamps));
        let lease = if is_in_vain { Duration::ZERO } else { LEASE_MIN.max(self.settings.load_timeout / 2) };

        let renews = job.stored.is_some();
        let Fetched { value, ttl_ms, token } = match store.fetch(&name, renews, lease).await {
            Ok(fetched) => fetched,
            Err(failure) => return NextJobStep::Load(Err(failure)),
        };

        let now = store.now();
        let (dated, own) = value.as_ref().and_then(|stored| self.decode_stored(stored)).unzip();
        let is_new = job.stored != value && own.as_ref().is_some_and(|own| own.stamps == stamps);
        if let Some(dated) = dated.filter(|dated| is_new && now < dated.life.fresh_until) {
            job.flight.publish(Ok(dated), asked_at);
            job.flight.end();
            match &token {
                // The node returned a value, and also a lease that we did not ask for. So it considers the value nearly
                // expired or possibly stale. Reload the value in the background. Do not keep the values that other
                // table versions stored in this key, because they are just as old.
                Some(token) if !renews => {
                    job.flight = self.flights.create_unshared(&name);
                    return NextJobStep::Load(Ok((token.clone(), stamps, Vec::new())));
                }
                Some(token) => store.release(&name, token, Release::Unused).await,
                None => {}
            }
            return NextJobStep::Done;
        }

        let Some(token) = token else {
            if !job.may_wait || value.is_none() && ttl_ms > Some(0) {
                return NextJobStep::Load(Err(Failure::Refused));
            }
            job.stored = value;
            job.flight.is_claimed.store(false, SeqCst);
            return NextJobStep::Wait;
        };

        // Our write replaces the whole key, so it must include the values of other table versions. It cannot bring back
        // an invalidated value, because an invalidation makes the write fail. Cap the expiry of those values at the
        // key's TTL, so that the write does not extend their life.
        let cap = ExpiryTimes::all_at(ttl_ms.map_or(UnixTime::MAX, |ttl_ms| now + ttl_ms));
        let others = value.iter().flat_map(Envelope::decode_all).filter(|other| Some(other) != own.as_ref());
        let others = others.map(|other| Envelope { life: other.life.capped(cap), ..other });
        NextJobStep::Load(Ok((
            token,
            stamps,
            others.filter(|other| now < other.life.kept_until).take(VERSIONS_MAX - 1).collect(),
        )))
    }

    async fn load(self: Arc<Self>, leased: Vec<(LoadJob<K, V, E>, Lease)>, permit: Arc<Permit>) {
        let keys: Vec<K> = leased.iter().map(|(job, _)| job.key.clone()).collect();
        let count = keys.len();
        let began = Instant::now();
        let began_at = LogicalTime::now();
        self.metrics.counters.loads.add(count as u64);

        // Spawn a task, so that a panic in the loader or the codec becomes an error.
        let task = tokio::spawn(Arc::clone(&self).call_loader(keys, permit).in_current_span());
        let loaded = match timeout(self.settings.load_timeout, AbortOnDropHandle::new(task)).await {
            Ok(Ok(loaded)) => loaded.map_err(|error| TableError::Load(SharedError::new(error, self.as_error))),
            Ok(Err(ended)) if ended.is_panic() => Err(TableError::Panicked),
            Ok(Err(_)) => return,
            Err(_) => Err(TableError::TimedOut(self.settings.load_timeout)),
        };
        self.metrics.load_time.record(began.elapsed());

        let results: Vec<_> = match loaded {
            Ok(values) => values.into_iter().map(Ok).collect(),
            Err(error) => {
                self.metrics.counters.load_failures.add(count as u64);
                let may_be_hidden =
                    leased.iter().any(|(job, _)| job.stored.is_some() || job.flight.progress.is_closed());
                if may_be_hidden && self.warnings.is_due() {
                    tracing::warn!(
                        table = self.settings.name,
                        ?error,
                        "a load has failed; callers may get an expired value"
                    );
                }
                vec![Err(error); count]
            }
        };

        join_in_chunks(leased.into_iter().zip(results), |((job, lease), result)| {
            self.finish_load(job, lease, result, began_at)
        })
        .await;
    }

    async fn call_loader(self: Arc<Self>, keys: Vec<K>, permit: Arc<Permit>) -> Result<Vec<Loaded<V>>, E> {
        let began = Instant::now();
        let values = Arc::clone(&permit).scope((self.loader)(keys)).await?;

        let settings = &self.settings;
        let load_ms = clamped_millis(began.elapsed()).try_into().unwrap_or(u32::MAX);
        let loaded_at = self.cache.store.now();
        let seal = |value: V| {
            let ttl = settings.ttl_of.as_ref().map_or(settings.ttl, |ttl_of| ttl_of(&value).min(settings.ttl));
            let life = settings
                .expiry_times(ttl, TTL_JITTER_MAX * fastrand::f64(), loaded_at)
                .capped(*permit.expiry_cap.lock());

            // Check that the value decodes. An undecodable value would be stored, and still be reloaded on every call.
            let payload = (self.encode)(&value).and_then(|payload| (self.decode)(&payload).map(|_| payload.into()));
            if let Err(error) = &payload
                && self.warnings.is_due()
            {
                tracing::warn!(table = settings.name, %error, "a value cannot be encoded, so it is kept for only a second");
            }

            let envelope = |payload| Envelope {
                codec: self.codec,
                version: settings.version,
                load_ms,
                stamps: 0,
                loaded_at,
                life,
                payload,
            };
            (ValueWithExpiry { value, life }, payload.ok().map(envelope))
        };
        Ok(values.into_iter().map(seal).collect())
    }

    /// Stores the loaded value, or else releases the lease. Then wakes the callers that wait for the load.
    async fn finish_load(
        &self,
        LoadJob { key, flight, .. }: LoadJob<K, V, E>,
        lease: Lease,
        result: Result<Loaded<V>, TableError<E>>,
        began_at: LogicalTime,
    ) {
        let store = &self.cache.store;
        let name = &flight.name;
        flight.publish(result.as_ref().map(|(dated, _)| dated.clone()).map_err(Clone::clone), began_at);

        let mut is_spent = false;
        let mut is_unstorable = result.is_ok();
        let has_failed = result.is_err();
        if has_failed {
            self.failed_at.insert_if(name, Instant::now(), 1, |_| true);
        }

        if let Some((dated, envelope)) = result.ok().filter(|(dated, _)| store.now() < dated.life.kept_until) {
            let bytes = ENTRY_OVERHEAD_BYTES
                + name.len()
                + envelope.as_ref().map_or(ASSUMED_UNENCODABLE_BYTES, |own| own.payload.len());
            match self.store_with_lease(&flight, &lease, envelope).await {
                Ok(()) => is_spent = true,
                Err(failure) => {
                    is_spent = failure == Failure::Unreachable;
                    is_unstorable = failure == Failure::Refused;
                    self.metrics.counters.unstored.increment();

                    let tags = if self.settings.tags.is_some() { self.tags_of(&key) } else { Some(Vec::new()) };
                    if let Some(tags) = tags {
                        let until = Instant::now() + UNSTORED_VALUE_TTL;
                        let unstored = UnstoredValue { dated, until, failure, tags, load_began_at: began_at };
                        let weight = bytes.try_into().unwrap_or(u32::MAX);
                        self.unstored.insert_if(name, unstored, weight, |_| flight.is_joinable());
                    }
                }
            }
        }

        if !is_spent && let Ok((token, _, others)) = &lease {
            let why = if is_unstorable && others.is_empty() { Release::Unstorable } else { Release::Unused };
            store.release(name, token, if has_failed { Release::Failed } else { why }).await;
        }
        flight.end();
    }

    /// Stores a loaded value. Returns `Ok` even if the store rejects the token because the key has changed.
    async fn store_with_lease(
        &self,
        flight: &Flight<V, E>,
        lease: &Lease,
        own: Option<Envelope>,
    ) -> Result<(), Failure> {
        let store = &self.cache.store;
        let (token, stamps, others) = lease.as_ref().map_err(|failure| *failure)?;
        let envelopes = [&[Envelope { stamps: *stamps, ..own.ok_or(Failure::Refused)? }], &others[..]].concat();
        let end = envelopes.iter().map(|envelope| envelope.life.kept_until).max().unwrap_or(UnixTime::ZERO);

        // Valkey and Redis have no leases, so they would accept an outdated value. As a partial substitute, skip the
        // write if this process has invalidated the key during the load.
        let is_outdated = || *token == Token::Unchecked && !flight.is_joinable();
        let sent_at = LogicalTime::now();
        let ttl_ms = end.ms_since(store.now()).max(1);
        if !is_outdated() && store.fill(&flight.name, token, Envelope::encode_all(&envelopes), ttl_ms).await? {
            self.unstored.invalidate(&flight.name);
            // The token proves that the key was not invalidated during the load, but says nothing of its tags.
            if self.settings.tags.is_none() {
                flight.progress.send_modify(|progress| progress.valid_at = sent_at);
            }
            if is_outdated() {
                let _ = store.delete(&Target::Key(flight.name.clone())).await;
            }
        }
        Ok(())
    }
}

impl<K, V: Send + Sync + 'static, E: Send + Sync> InvalidationListener for TableState<K, V, E> {
    fn on_stored_value_changed(&self, name: &[u8]) {
        if let Some(local) = self.local.as_ref().filter(|_| name.starts_with(self.prefix.as_bytes())) {
            local.invalidate(name);
        }
    }

    fn on_local_invalidation(&self, target: &Target) {
        // Detach running loads first. Otherwise they could put their stale values into `unstored` after the removal.
        match target {
            Target::Key(name) if name.starts_with(self.prefix.as_bytes()) => {
                self.flights.detach(name);
                self.unstored.invalidate(name);
            }
            Target::Prefix(prefix) if self.prefix.starts_with(prefix) => {
                self.flights.detach_all();
                self.unstored.invalidate_all();
            }
            _ => return,
        }

        self.on_local_deletion(target);
    }

    fn on_local_deletion(&self, target: &Target) {
        match (target, &self.local) {
            (Target::Key(name), _) => self.on_stored_value_changed(name),
            (Target::Prefix(prefix), Some(local)) if self.prefix.starts_with(prefix) => local.invalidate_all(),
            _ => {}
        }
    }
}
