//! The Rust client's cache in front of Valkey, which has no leases.

use std::{io, time::Duration};

use rondache_client::{
    Client,
    cache::{Cache, LoadOptions},
};
use rondache_test_kit::PATIENCE;

use crate::differential::valkey::Valkey;

#[tokio::test]
async fn loaded_value_is_cached_in_valkey() {
    let Some(valkey) = Valkey::start() else { return };
    let client = Client::builder().seeds([valkey.addr.to_string()]).build().await.expect("Valkey replies");
    let cache: Cache = Cache::builder().read_timeout(PATIENCE).build(client);
    let options = LoadOptions::new(Duration::from_secs(100));
    assert_eq!(cache.get_or_load("k", &options, || async { Ok::<_, io::Error>(7) }).await.ok(), Some(7));
    // The value is stored after the caller has got it.
    let stored = async { while cache.get::<i32>("k", &options).await.ok() != Some(Some(7)) {} };
    assert!(tokio::time::timeout(PATIENCE, stored).await.is_ok(), "nothing was stored");
}
