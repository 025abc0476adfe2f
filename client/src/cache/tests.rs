//! Tables in virtual time. The tests with nodes and sockets are in `tests/tables`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::*;

const TTL: Duration = Duration::from_secs(100);
const LOAD_TIME: Duration = Duration::from_millis(300);

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("the origin is down")]
struct OriginDown;

/// Every key has the origin's version as its value.
#[derive(Default)]
struct Origin {
    version: AtomicU64,
    queries: AtomicU64,
    is_down: AtomicBool,
}

type VersionTable = Table<u64, u64, OriginDown>;

impl Origin {
    async fn query(self: Arc<Self>, time: Duration) -> Result<u64, OriginDown> {
        let version = self.version.load(SeqCst);
        self.queries.fetch_add(1, SeqCst);
        sleep(time).await;
        if self.is_down.load(SeqCst) { Err(OriginDown) } else { Ok(version) }
    }

    /// Builds a table whose loader reads this origin. Tables with the same name share only the store, like tables in
    /// different processes.
    fn build_table(self: &Arc<Self>, table: TableBuilder<u64, u64>, time: Duration) -> VersionTable {
        let origin = self.clone();
        table.loader(move |_| origin.clone().query(time))
    }

    fn queries(&self) -> u64 {
        self.queries.load(SeqCst)
    }
}

fn cache_with_user_table(cache: CacheBuilder) -> (Cache, Arc<Origin>, VersionTable) {
    let cache = cache.build_in_memory();
    let origin = Arc::<Origin>::default();
    let users = origin.build_table(cache.table("user", TTL), LOAD_TIME);
    (cache, origin, users)
}

fn page_table_reading_users(cache: &Cache, users: &VersionTable) -> Table<u64, u64, TableError<OriginDown>> {
    let users = users.clone();
    cache.table("page", 100 * TTL).loader(move |id| {
        let users = users.clone();
        async move { users.get(&id).await }
    })
}

/// Requests each key in a task of its own.
fn spawn_gets<E: std::fmt::Debug + Send + Sync + 'static>(
    table: &Table<u64, u64, E>,
    keys: impl IntoIterator<Item = u64>,
) -> JoinSet<Option<u64>> {
    keys.into_iter()
        .zip(std::iter::repeat(table.clone()))
        .map(|(key, table)| async move { table.get(&key).await.ok() })
        .collect()
}

#[tokio::test(start_paused = true)]
async fn callers_that_come_during_a_load_share_it() {
    let (cache, origin, users) = cache_with_user_table(Cache::builder());
    let first = spawn_gets(&users, [7; 500]);
    sleep(LOAD_TIME / 2).await;
    for callers in [
        first,
        spawn_gets(&users, [7; 500]),
        spawn_gets(&origin.build_table(cache.table("user", TTL), LOAD_TIME), [7; 500]),
    ] {
        assert_eq!(callers.join_all().await, [Some(0); 500]);
    }
    assert_eq!(origin.queries(), 1);
}

#[tokio::test(start_paused = true)]
async fn loader_does_not_get_a_value_that_another_process_has_invalidated() {
    let (cache, origin, users) = cache_with_user_table(Cache::builder());
    let _early = spawn_gets(&users, [7]);
    sleep(LOAD_TIME / 2).await;
    origin.version.store(1, SeqCst);
    cache.0.store.delete(&Target::Key("user:7".into())).await.unwrap();
    assert_eq!(page_table_reading_users(&cache, &users).get(&7).await.ok(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn value_does_not_outlive_the_values_that_it_was_made_from() {
    let (cache, origin, users) = cache_with_user_table(Cache::builder());
    let pages = page_table_reading_users(&cache, &users);
    pages.get(&7).await.unwrap();
    origin.version.store(1, SeqCst);
    sleep(TTL + TTL / 10).await;
    assert_eq!(pages.get(&7).await.ok(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn inner_load_does_not_wait_for_the_permit_of_the_outer_one() {
    let (cache, origin, users) = cache_with_user_table(Cache::builder().loads_max(1));
    let began = Instant::now();
    let calls = [spawn_gets(&page_table_reading_users(&cache, &users), 0..3), spawn_gets(&users, 0..3)];
    for callers in calls {
        assert_eq!(callers.join_all().await, [Some(0); 3]);
    }
    assert_eq!((origin.queries(), began.elapsed()), (3, 3 * LOAD_TIME));
}

#[tokio::test(start_paused = true)]
async fn deadline_ends_only_its_own_call() {
    let (_cache, origin, users) = cache_with_user_table(Cache::builder());
    let began = Instant::now();
    assert!(matches!(users.with_deadline(LOAD_TIME / 3).get(&7).await, Err(TableError::TimedOut(_))));
    assert_eq!(began.elapsed(), LOAD_TIME / 3);
    assert_eq!(spawn_gets(&users.with_deadline(Duration::MAX), [7; 20]).join_all().await, [Some(0); 20]);
    assert_eq!((origin.queries(), began.elapsed()), (1, LOAD_TIME));
}

#[tokio::test(start_paused = true)]
async fn hot_key_is_refreshed_without_a_wait() {
    let (_cache, origin, users) = cache_with_user_table(Cache::builder());
    for _ in 0..2500 {
        users.get(&7).await.unwrap();
        sleep(TTL / 1000).await;
    }
    assert_eq!((origin.queries(), users.metrics().counts.misses), (3, 1));
}

#[tokio::test(start_paused = true)]
async fn expired_value_stands_in_for_an_error_for_a_while() {
    let (_cache, origin, users) = cache_with_user_table(Cache::builder());
    users.get_many(&[7, 8]).await.unwrap();
    origin.is_down.store(true, SeqCst);
    sleep(TTL + TTL / 2).await;
    users.invalidate(&8).await.unwrap();
    assert_eq!((users.get(&7).await.ok(), users.get(&8).await.ok()), (Some(0), None));
    let began = Instant::now();
    let queries = origin.queries();
    assert_eq!(spawn_gets(&users, [7; 20]).join_all().await, [Some(0); 20]);
    assert_eq!((began.elapsed(), origin.queries()), (Duration::ZERO, queries));
    sleep(TTL / 2).await;
    assert!(matches!(users.get(&7).await, Err(TableError::Load(error)) if *error == OriginDown));
}

#[tokio::test(start_paused = true)]
async fn values_that_were_loaded_together_expire_over_a_tenth_of_their_ttl() {
    let origin = Arc::<Origin>::default();
    let table = Cache::in_memory().table("user", Duration::MAX).ttl_of(|_| TTL).stale_while_revalidate(Duration::ZERO);
    let users = origin.build_table(table, Duration::ZERO);
    let keys = Vec::from_iter(0..2000);
    for (wait, queries) in [(0, 2000..2001), (89, 2000..2001), (6, 2700..3300), (5, 4000..4001)] {
        sleep(wait * TTL / 100).await;
        users.get_many(&keys).await.unwrap();
        assert!(queries.contains(&origin.queries()), "{}", origin.queries());
    }
}

#[tokio::test(start_paused = true)]
async fn loads_beyond_the_limit_and_the_queue_are_shed() {
    let (_cache, origin, users) = cache_with_user_table(Cache::builder().loads_max(2).load_queue_max(4));
    let began = Instant::now();
    assert_eq!(spawn_gets(&users, 0..10).join_all().await.into_iter().flatten().count(), 6);
    assert_eq!((origin.queries(), users.metrics().counts.shed, began.elapsed()), (6, 4, 3 * LOAD_TIME));
}

#[tokio::test(start_paused = true)]
async fn loader_that_panics_or_hangs_gives_its_lease_back() {
    let (cache, origin, users) = cache_with_user_table(Cache::builder());
    let began = Instant::now();
    let broken: VersionTable = cache.table("user", TTL).loader(|_| async { panic!("a bug") });
    assert!(matches!(broken.get(&7).await, Err(TableError::Panicked)));
    let hanging = origin.build_table(cache.table("user", TTL).load_timeout(LOAD_TIME), TTL);
    assert!(matches!(hanging.get(&7).await, Err(TableError::TimedOut(LOAD_TIME))));
    assert_eq!((users.get(&7).await.ok(), began.elapsed()), (Some(0), 2 * LOAD_TIME));
}

#[tokio::test(start_paused = true)]
async fn caller_whose_process_has_taken_a_load_over_gets_the_first_value() {
    let (cache, origin, _) = cache_with_user_table(Cache::builder());
    let began = Instant::now();
    let slow = Duration::from_secs(8);
    for callers in [(); 2].map(|()| spawn_gets(&origin.build_table(cache.table("user", TTL), slow), [7])) {
        assert_eq!(callers.join_all().await, [Some(0)]);
    }
    assert_eq!((origin.queries(), began.elapsed().as_secs()), (2, 8));
}

#[tokio::test(start_paused = true)]
async fn batches_load_each_key_once() {
    let cache = Cache::in_memory();
    let batches = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let [one, other] = [batches.clone(), batches.clone()].map(|batches| {
        cache.table("square", TTL).batch_loader(move |ids: Vec<u64>| {
            batches.lock().push(ids.clone());
            async {
                sleep(LOAD_TIME).await;
                Ok::<_, OriginDown>(ids.into_iter().rev().filter(|id| *id != 3).map(|id| (id, id * id)))
            }
        })
    });

    let (first, second) = tokio::join!(one.get_many(&[1, 2, 1, 3]), other.get_many(&[4, 3, 2, 5]));
    assert_eq!(first.unwrap(), [Some(1), Some(4), Some(1), None]);
    assert_eq!(second.unwrap(), [Some(16), None, Some(4), Some(25)]);
    assert_eq!(one.get_many(&[0_u64; 0]).await.unwrap(), []);
    assert_eq!(*batches.lock(), [vec![1, 2, 3], vec![4, 5]]);
}

#[tokio::test(start_paused = true)]
async fn value_that_cannot_be_encoded_is_kept_for_a_second() {
    let value = || std::collections::BTreeMap::from([((1u8, 2u8), 3u8)]);
    let table: Table<String, _> =
        Cache::in_memory().table("map", TTL).codec(Json).loader(move |_| async move { Ok(value()) });
    for _ in 0..20 {
        assert_eq!(table.get("key").await.unwrap(), value());
        sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(table.metrics().counts.loads, 2);
}

#[tokio::test(start_paused = true)]
async fn batch_loader_may_read_its_own_table() {
    let table = Arc::new(std::sync::OnceLock::<Table<u64, Option<()>>>::new());
    let inner = table.clone();
    let categories = Cache::in_memory().table("category", TTL).batch_loader(move |ids: Vec<u64>| {
        let parents = Vec::from_iter(ids.iter().filter_map(|id| id.checked_sub(1)));
        let table = inner.get().cloned();
        async move { Ok(table.unwrap().get_many(&parents).await.map(|_| ids.into_iter().map(|id| (id, ())))?) }
    });
    for _ in ["loaded", "cached"] {
        assert_eq!(table.get_or_init(|| categories.clone()).get_many(&[1, 2, 3]).await.unwrap(), [Some(()); 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn large_call_starts_no_loads_after_its_deadline() {
    let (_cache, origin, users) = cache_with_user_table(Cache::builder().loads_max(10));
    let keys = Vec::from_iter(0..100);
    users.get_many(&keys).await.unwrap();
    sleep(TTL + TTL / 2).await;
    users.with_deadline(LOAD_TIME / 2).get_many(&keys).await.unwrap();
    sleep(TTL).await;
    assert_eq!(origin.queries(), 110);
}

#[tokio::test(start_paused = true)]
async fn error_of_an_earlier_load_is_not_returned() {
    let (_cache, origin, users) = cache_with_user_table(Cache::builder());
    origin.is_down.store(true, SeqCst);
    let early = spawn_gets(&users, [7]);
    sleep(LOAD_TIME / 2).await;
    let late = spawn_gets(&users, [7]);
    assert_eq!(early.join_all().await, [None]);
    origin.is_down.store(false, SeqCst);
    assert_eq!(late.join_all().await, [Some(0)]);
}

#[tokio::test(start_paused = true)]
async fn shorter_ttl_of_the_reader_counts() {
    let (cache, origin, users) = cache_with_user_table(Cache::builder());
    users.get(&7).await.unwrap();
    origin.version.store(1, SeqCst);
    sleep(TTL / 2).await;
    assert_eq!(origin.build_table(cache.table("user", TTL / 10), LOAD_TIME).get(&7).await.ok(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn tag_invalidates_its_values_on_every_path_and_outlives_them() {
    let cache = Cache::in_memory();
    let origin = Arc::new(Origin::default());
    let pages =
        origin.build_table(cache.table("page", TTL).tags(|id| [format!("post:{id}"), "theme".into()]), LOAD_TIME);

    for id in 0..30 {
        pages.get_many(&[id, id + 1]).await.unwrap();
        sleep(TTL / 2).await;
    }
    assert_eq!(origin.queries(), 31, "the stamp of the theme is extended");

    sleep(TTL).await;
    origin.is_down.store(true, SeqCst);
    cache.invalidate_tags(["post:1"]).await.unwrap();
    assert_eq!(pages.get(&30).await.unwrap(), 0);

    cache.invalidate_tags(["theme"]).await.unwrap();
    assert!(pages.get(&30).await.is_err());
}

#[tokio::test]
async fn keys_may_be_tuples_and_borrowed_strings() {
    let cache = Cache::in_memory();
    let pairs: Table<(&str, &str), usize> =
        cache.table("pair", TTL).loader(|(first, _): (&str, _)| std::future::ready(Ok(first.len())));
    assert_eq!(pairs.get_many(&[("a:b", "c"), ("a", "b:c")]).await.unwrap(), [3, 1]);
    let names: Table<String, String> = cache.table("name", TTL).loader(|name| async { Ok(name) });
    assert_eq!(names.get_many(&["a"]).await.unwrap(), [names.get("a").await.unwrap()]);
}
