//! Processor time of a hit of `Cache::get_or_load` by codec, for a struct of ten fields: all that the calling thread spends, the
//! client's connection included. The node has threads of its own.

use std::{hint::black_box, io, time::Duration};

use criterion::{Criterion, criterion_group, criterion_main};
use rondache_client::{
    Client,
    cache::{Bincode, Cache, Codec, Json, LoadOptions, MessagePack},
};
use rondache_server::{Node, Settings};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Runtime};

#[derive(Clone, Serialize, Deserialize)]
struct Product {
    id: u64,
    name: String,
    description: String,
    price_cents: u32,
    currency: String,
    stock: i32,
    rating: f64,
    is_listed: bool,
    category: Option<u16>,
    updated_at: u64,
}

fn product() -> Product {
    Product {
        id: 4_711_000,
        name: "Round shield, ash".into(),
        description: "Covered with linen, rimmed with rawhide; ninety centimetres across.".into(),
        price_cents: 24_900,
        currency: "EUR".into(),
        stock: 12,
        rating: 4.7,
        is_listed: true,
        category: Some(310),
        updated_at: 1_760_000_000,
    }
}

fn thread_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

fn hits<C: Codec<Product>>(criterion: &mut Criterion, name: &str, runtime: &Runtime, client: &Client) {
    let cache = Cache::new(client.clone()).with_codec::<C>();
    let options = LoadOptions::new(Duration::from_secs(3600));
    runtime.block_on(cache.put(name, &product(), &options)).expect("the node stores it");
    criterion.bench_function(&format!("a hit of get_or_load/{name}"), |bencher| {
        bencher.iter_custom(|hits| {
            runtime.block_on(async {
                let began = thread_time();
                for _ in 0..hits {
                    let load = || async { Err::<Product, _>(io::Error::other("it is in the cache")) };
                    black_box(cache.get_or_load(name, &options, load).await.expect("a hit"));
                }
                thread_time() - began
            })
        });
    });
}

fn codecs(criterion: &mut Criterion) {
    let settings =
        Settings { listen: vec!["127.0.0.1:0".parse().expect("an address")], threads: 1, ..Settings::default() };
    let node = Node::start(settings).expect("a free port");
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let client = Client::builder().seed(node.addr().to_string()).build_lazy().expect("good settings");
    hits::<Bincode>(criterion, "bincode", &runtime, &client);
    hits::<MessagePack>(criterion, "message_pack", &runtime, &client);
    hits::<Json>(criterion, "json", &runtime, &client);
    node.shutdown();
    node.wait();
}

criterion_group!(benches, codecs);
criterion_main!(benches);
