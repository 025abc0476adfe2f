//! Lets the crates `peers` and `connections` count memory without depending on the crate `memory`.

use std::{io, sync::Arc, thread::JoinHandle};

use bytes::Bytes;
use rondache_connections::hub::MessageMeter;
use rondache_memory::{Memory, budget::InFlightCharge};
use rondache_peers::meter::{self, Meter};

/// A node's memory, as its other parts count on it.
#[derive(Debug)]
pub struct MemoryMeter(pub Arc<Memory>);

impl Meter for MemoryMeter {
    fn build_metered_runtime(&self) -> io::Result<tokio::runtime::Runtime> {
        self.0.build_metered_runtime()
    }

    fn spawn_metered_thread(&self, name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<JoinHandle<()>> {
        self.0.spawn_metered_thread(name, work)
    }

    fn charge_allocations(&self, allocate: &mut dyn FnMut()) -> meter::InFlightCharge {
        Box::new(self.0.charge_allocations(allocate).1)
    }
}

/// A message that counts as memory in flight until its last receiver has taken it.
struct ChargedMessage {
    message: Vec<u8>,
    _charge: InFlightCharge,
}

impl AsRef<[u8]> for ChargedMessage {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}

impl MessageMeter for MemoryMeter {
    fn charge_message(&self, message: Vec<u8>) -> Bytes {
        /// The memory of a message's shared header and of its mailbox entry.
        const OVERHEAD_BYTES: usize = 128;
        Bytes::from_owner(ChargedMessage { _charge: self.0.charge(message.capacity() + OVERHEAD_BYTES), message })
    }
}
