//! A node that is embedded in a service, and the separation of its memory from the service's own.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use rondache_node::Node;
use rondache_protocol::resp::client::encode_request;
use rondache_server::{LocalNode, Settings};

/// The same allocator as in the `rondache` binary. Without it a node cannot measure its memory.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const MIB: u64 = 1024 * 1024;
const VALUE_LEN: usize = 4096;

fn embedded_node(change: impl FnOnce(&mut Settings)) -> (Arc<Node>, LocalNode) {
    let mut settings = Settings { listen: vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 0))], ..Settings::default() };
    change(&mut settings);
    let node = Node::new(settings);
    node.memory.apply_settings(&node.store, &node.settings.load());
    let local = LocalNode::new(&node);
    (node, local)
}

fn run(local: &LocalNode, words: &[&[u8]]) -> Vec<u8> {
    let mut reply = Vec::new();
    assert!(local.execute(words[0], &encode_request(words), &mut reply), "left alone: {}", words[0].escape_ascii());
    reply
}

fn set_many(local: &LocalNode, numbers: std::ops::Range<u32>) {
    for number in numbers {
        assert_eq!(run(local, &[b"SET", format!("k{number}").as_bytes(), &[b'v'; VALUE_LEN]]), b"+OK\r\n");
    }
}

fn key_exists(local: &LocalNode, number: u32) -> bool {
    run(local, &[b"STRLEN", format!("k{number}").as_bytes()]) != b":0\r\n"
}

#[test]
fn writes_from_the_services_threads_count_as_the_nodes_memory() {
    let (node, local) = embedded_node(|_| {});
    let before = node.memory.used_bytes();
    let writer = local.clone();
    std::thread::spawn(move || set_many(&writer, 0..2048)).join().expect("no panic");
    let grown = node.memory.used_bytes() - before;
    assert!((8 * MIB..12 * MIB).contains(&grown), "{grown} bytes for 8 MiB of values");
    // Free the values on another thread than the one that allocated them.
    for number in 0..2048 {
        run(&local, &[b"GETDEL", format!("k{number}").as_bytes()]);
    }
    let left = node.memory.used_bytes().saturating_sub(before);
    assert!(left < 2 * MIB, "{left} bytes left");
}

#[test]
fn own_memory_of_the_service_does_not_count() {
    let (node, local) = embedded_node(|_| {});
    set_many(&local, 0..1);
    let before = node.memory.used_bytes();
    let kept: Vec<_> = (0..2048).map(|_| run(&local, &[b"GET", b"k0"])).collect();
    let grown = node.memory.used_bytes().saturating_sub(before);
    assert!(grown < MIB, "{grown} bytes grown by {} replies of 4 KiB", kept.len());
}

#[test]
fn maxmemory_applies_to_writes_of_the_service() {
    let (node, local) = embedded_node(|settings| settings.maxmemory_bytes = 24 * MIB);
    set_many(&local, 0..16_384);
    let used = node.memory.used_bytes();
    // Allow some slack: the node evicts before a write, when the write's size is not known yet.
    assert!(used <= 24 * MIB + 64 * 1024, "{used} bytes used");
    let kept = (0..16_384).filter(|number| key_exists(&local, *number)).count();
    // 24 MiB are 6,144 times 4 KiB. Keys and tables take a part of it.
    assert!((4000..6144).contains(&kept), "{kept} keys are left");
}
