//! The Rust client's cache in front of Valkey, which has no leases.

use rondache_client::{
    Client,
    cache::{Cache, Table},
};
use rondache_test_kit::TEST_TIMEOUT;

use crate::differential::valkey::Valkey;

#[tokio::test]
async fn loaded_value_is_cached_in_valkey() {
    let Some(valkey) = Valkey::start() else { return };
    let client = Client::builder().seeds([valkey.addr.to_string()]).build().await.expect("Valkey replies");
    let cache: Cache = Cache::builder().read_timeout(TEST_TIMEOUT).build(client);
    let numbers: Table<u32, u32> =
        cache.table("number", 100 * TEST_TIMEOUT).local(10).loader(|key| async move { Ok(key) });
    for loads in 1..=2 {
        for _ in 0..5 {
            assert_eq!(numbers.get(&7).await.ok(), Some(7));
        }
        assert_eq!((numbers.metrics().counts.loads, numbers.metrics().counts.unstored), (loads, 0));
        numbers.invalidate(&7).await.expect("DEL");
    }
}
