//! Connections that keep their state through all joins of a test.

use std::net::SocketAddr;

use fastrand::Rng;
use rondache_protocol::resp::value::Value;
use rondache_test_kit::wire::{Wire, text_of};

use crate::differential::pick_from_list;

/// Parts of a pipeline. `@` is a key. A watch always fails or is ended, because a slot that moves may fail any watch.
const STEPS: &str = "
    SET @ 1 , INCR @ , DEL @ , GET @ , HSET h@ f v|HGETALL h@ , MGET @ x@ y@ , BLPOP none@ 0.001
    SELECT 3 , SELECT 9 , RESET|SELECT 3 , HELLO 2 , HELLO 3 , CLIENT REPLY SKIP|INCR @ , CLIENT SETNAME @
    WAIT 1 20000 , INCR @|WAIT 1 20000 , CLIENT PAUSE 5 WRITE|INCR @ , CLIENT PAUSE 2|GET @ , CLIENT UNPAUSE
    WATCH @|INCR @|MULTI|DEL @|EXEC , WATCH @|INCR @|MULTI|DEL @|INCR x@|CLIENT GETREDIR|EXEC
    WATCH @|INCR @|UNWATCH|MULTI|DEL @|EXEC , WATCH @|INCR @|RESET|SELECT 3|MULTI|INCR @|EXEC
    MULTI|INCR @|SELECT 4|INCR @|EXEC , MULTI|INCR @|CLIENT GETREDIR|INCR x@|EXEC
    INCR @|PUBLISH nobody m|INCR @ , MSET @ 1 x@ 2|INCR @|MGET @ x@|INCR x@ , GET @|GET @|INCR @
    MULTI|INCR @|INCR x@|EXEC|INCR @|SPUBLISH nobody m|MULTI|MGET @ x@|DEL x@|EXEC
    CLIENT TRACKING OFF , CLIENT TRACKING ON , CLIENT TRACKING ON NOLOOP";

/// A connection to each node, each with its twin at Valkey.
pub(super) struct OldConnections(Vec<[Wire; 2]>);

impl OldConnections {
    pub(super) fn new(valkey: SocketAddr, nodes: &[SocketAddr]) -> Self {
        let mut this = Self(nodes.iter().map(|node| [*node, valkey].map(Wire::connect)).collect());
        (0..nodes.len()).for_each(|at| this.compare(at, "SELECT 3"));
        this
    }

    pub(super) fn run_round(&mut self, rng: &mut Rng) {
        let at = rng.usize(..self.0.len());
        let key = format!("k{}", rng.u8(..));
        let steps =
            Vec::from_iter((0..12).map(|_| pick_from_list(rng, STEPS).replace('@', &format!("k{}", rng.u8(..)))));
        self.compare(at, &steps.join("|"));

        // A write through another node must invalidate what this connection has read.
        self.compare(at, "HELLO 3|SELECT 3|CLIENT TRACKING ON");
        self.0[at][0].query(&["GET", &key]);
        self.compare((at + 1) % self.0.len(), &format!("SELECT 3|INCR {key}"));
        let covers_key = |push: &str| push.contains(&key) || push.contains("Null");
        while !covers_key(&format!("{:?}", self.0[at][0].receive().expect("an invalidation"))) {}
    }

    /// Runs a pipeline at both servers, and compares the replies.
    fn compare(&mut self, at: usize, lines: &str) {
        // Valkey has no replica here.
        let for_valkey = lines.replace("WAIT 1 20000", "EVAL return(1) 0");
        let [node, valkey] = &mut self.0[at];
        assert_eq!(replies_to(node, lines), replies_to(valkey, &for_valkey), "{lines}");
    }
}

/// The replies to a pipeline, without invalidations and without the server's description from HELLO.
fn replies_to(wire: &mut Wire, lines: &str) -> Vec<Value> {
    wire.send(&format!("{lines}|ECHO end"));
    let replies = std::iter::repeat_with(|| wire.reply().expect("a reply")).take_while(|reply| text_of(reply) != "end");
    replies.filter(|reply| !format!("{reply:?}").contains("proto")).collect()
}
