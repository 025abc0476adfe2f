//! The Rust client's cache in front of Valkey, which has no leases.

use rondache_client::{
    Client,
    cache::{Cache, Table},
};
use rondache_test_kit::{TEST_TIMEOUT, ports, wire::Wire};
use tokio::net::{TcpListener, TcpStream};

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

    let pages: Table<u32, u32> =
        cache.table("page", 100 * TEST_TIMEOUT).tags(|_| ["theme"]).loader(|key| async move { Ok(key) });
    for _ in 0..2 {
        pages.get_many(&[1, 2, 3]).await.expect("values");
        assert_eq!(pages.metrics().counts.loads, 3);
    }
}

#[tokio::test]
async fn client_connects_anew_when_its_server_has_become_a_replica() {
    let Some([old, new]) = Valkey::start().zip(Valkey::start()).map(<[_; 2]>::from) else { return };

    // Like a name that leads to the old primary first, and to the new one afterwards.
    let name = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addrs = [old.addr, old.addr, new.addr, new.addr];
    let builder = Client::builder().seed(name.local_addr().unwrap().to_string()).connect_timeout(TEST_TIMEOUT);
    tokio::spawn(async move {
        for addr in addrs {
            let mut from = name.accept().await.unwrap().0;
            let mut to = TcpStream::connect(addr).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut from, &mut to).await });
        }
    });

    let client = builder.deadline(TEST_TIMEOUT).build().await.unwrap();
    let cache: Cache = Cache::builder().read_timeout(TEST_TIMEOUT).build(client.clone());
    Wire::connect(old.addr).assert_reply(&format!("SET n 7|REPLICAOF 127.0.0.1 {}", ports::find_free()), "+OK|+OK|");

    // Only the connection for invalidations gets READONLY.
    cache.invalidate_tags(["any"]).await.unwrap();
    assert_eq!(client.get::<Option<u64>>("n").await.unwrap(), None);
    let (one, other) = tokio::join!(client.incr("n"), client.incr("n"));
    assert_eq!(one.unwrap() + other.unwrap(), 3);
}
