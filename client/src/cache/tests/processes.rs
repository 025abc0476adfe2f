//! Tests of several processes with one backend and the default lease.

use super::*;
use crate::cache::LeaseOptions;

fn leased() -> LoadOptions {
    exact().with_lease(LeaseOptions::default().with_wait(500 * MS))
}

async fn get(cache: &Cache<FakeBackend>, origin: &Origin) -> Result<usize, CacheError> {
    let origin = origin.clone();
    cache.get_or_load("key", &leased(), || async move { origin.query().await }).await
}

#[tokio::test(start_paused = true)]
async fn of_five_processes_one_loads() {
    let (backend, origin) = (FakeBackend::default(), Origin::default());
    backend.set_latency(MS);
    let caches: Vec<_> = (0..5).map(|_| process(&backend, 8, 8)).collect();
    let tasks: tokio::task::JoinSet<_> = caches
        .into_iter()
        .map(|cache| {
            let origin = origin.clone();
            async move { get(&cache, &origin).await }
        })
        .collect();
    for result in tasks.join_all().await {
        assert!(matches!(result, Ok(1)), "{result:?}");
    }
    assert_eq!(origin.queries(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_lease_is_on_by_default() {
    assert!(LoadOptions::new(SECOND).lease.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_load_that_fails_gives_its_lease_back() {
    let bench = Bench::new();
    assert!(matches!(bench.get_failing("key", &leased()).await, Err(CacheError::Load(_))));
    settle().await;
    assert_eq!(bench.backend.peek(b"key"), None);
}

#[tokio::test(start_paused = true)]
async fn when_the_holder_of_a_lease_died_the_others_load_after_their_wait_and_store_the_value() {
    let bench = Bench::new();
    // This process has died with its token.
    let dead = process(&bench.backend, 8, 8);
    let endless = || async { std::future::pending::<Result<usize, io::Error>>().await };
    let given_up = tokio::time::timeout(MS, dead.get_or_load("key", &leased(), endless)).await;
    assert!(given_up.is_err());
    let asked_at = Instant::now();
    assert!(matches!(get(&bench.cache, &bench.origin).await, Ok(1)));
    assert!(asked_at.elapsed() >= 499 * MS && asked_at.elapsed() < 600 * MS, "{:?}", asked_at.elapsed());
    settle().await;
    let elsewhere = process(&bench.backend, 8, 8);
    assert!(matches!(get(&elsewhere, &bench.origin).await, Ok(1)), "the value was not stored");
}

/// Loads in one process, and calls `change` in another one while the loader runs.
async fn change_during_load(bench: &Arc<Bench>, options: &LoadOptions, change: impl AsyncFnOnce(Cache<FakeBackend>)) {
    let elsewhere = process(&bench.backend, 8, 8);
    let loading = tokio::spawn({
        let (bench, options) = (Arc::clone(bench), options.clone());
        async move { bench.get("key", &options).await }
    });
    sleep(25 * MS).await;
    change(elsewhere).await;
    assert!(matches!(loading.await, Ok(Ok(_))));
    settle().await;
}

#[tokio::test(start_paused = true)]
async fn an_invalidation_by_another_process_keeps_what_was_loading_out_of_the_cache() {
    let bench = Arc::new(Bench::new());
    change_during_load(&bench, &leased(), async |elsewhere| {
        assert!(elsewhere.invalidate("key").await.is_ok());
    })
    .await;
    assert_eq!(bench.backend.peek(b"key"), None);
}

#[tokio::test(start_paused = true)]
async fn an_invalidation_on_its_way_while_the_value_is_stored_wins() {
    for delay_ms in 20..35 {
        let bench = Arc::new(Bench::new());
        bench.backend.set_latency(5 * MS);
        change_during_load(&bench, &leased(), async |elsewhere| {
            sleep(delay_ms * MS).await;
            assert!(elsewhere.invalidate("key").await.is_ok());
        })
        .await;
        assert_eq!(bench.backend.peek(b"key"), None, "{delay_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn an_invalidation_by_another_process_keeps_a_refreshed_value_out_too() {
    let bench = Arc::new(Bench::new());
    let options = leased().with_stale_while_revalidate(20 * SECOND);
    assert!(matches!(bench.get("key", &options).await, Ok(1)));
    sleep(11 * SECOND).await;
    change_during_load(&bench, &options, async |elsewhere| {
        assert!(elsewhere.invalidate("key").await.is_ok());
    })
    .await;
    assert_eq!(bench.origin.queries(), 2);
    assert_eq!(bench.backend.peek(b"key"), None);
}

#[tokio::test(start_paused = true)]
async fn an_invalidation_by_another_process_keeps_a_batch_out_too() {
    let bench = Arc::new(Bench::new());
    let elsewhere = process(&bench.backend, 8, 8);
    let loader = |places: Vec<usize>| async move {
        sleep(50 * MS).await;
        Ok::<_, io::Error>(places.into_iter().map(Some).collect())
    };
    let options = leased();
    let loading = bench.cache.get_many_or_load(&["key", "other"], &options, loader);
    let (loaded, ()) = tokio::join!(loading, async {
        sleep(25 * MS).await;
        assert!(elsewhere.invalidate("key").await.is_ok());
    });
    assert!(loaded.is_ok());
    settle().await;
    assert!(bench.backend.peek(b"key").is_none() && bench.backend.peek(b"other").is_some());
}

#[tokio::test(start_paused = true)]
async fn a_value_that_was_put_by_another_process_is_not_overwritten_by_an_older_one() {
    let bench = Arc::new(Bench::new());
    change_during_load(&bench, &leased(), async |elsewhere| {
        assert!(elsewhere.put("key", &77usize, &leased()).await.is_ok());
    })
    .await;
    assert!(matches!(get(&bench.cache, &bench.origin).await, Ok(77)));
}

#[tokio::test(start_paused = true)]
async fn of_five_processes_one_refreshes_a_stale_value() {
    let (backend, origin) = (FakeBackend::default(), Origin::default());
    backend.set_latency(MS);
    let options = leased().with_stale_while_revalidate(20 * SECOND);
    let caches: Vec<_> = (0..5).map(|_| process(&backend, 8, 8)).collect();
    let get_all = async || {
        for cache in &caches {
            let origin = origin.clone();
            assert!(cache.get_or_load("key", &options, || async move { origin.query().await }).await.is_ok());
        }
    };
    get_all().await;
    sleep(11 * SECOND).await;
    get_all().await;
    settle().await;
    get_all().await;
    assert_eq!(origin.queries(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_load_that_takes_longer_than_others_wait_is_stored() {
    let bench = Bench::new();
    let slow = || async {
        sleep(8 * SECOND).await;
        Ok::<_, io::Error>(8usize)
    };
    assert!(matches!(bench.cache.get_or_load("key", &leased(), slow).await, Ok(8)));
    settle().await;
    assert!(matches!(get(&bench.cache, &bench.origin).await, Ok(8)));
}

#[tokio::test(start_paused = true)]
async fn without_a_backend_there_is_no_lease_but_a_value() {
    let bench = Bench::new();
    bench.backend.set_down(true);
    assert!(matches!(get(&bench.cache, &bench.origin).await, Ok(1)));
}
