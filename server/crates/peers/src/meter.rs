//! How the cluster thread has its memory counted as the node's.

use std::{fmt::Debug, io, thread::JoinHandle};

/// Counts memory as in flight until it is dropped.
pub type InFlightCharge = Box<dyn Debug + Send + Sync>;

/// The node's memory meter.
pub trait Meter: Send + Sync {
    /// Creates a runtime whose threads are metered.
    fn build_metered_runtime(&self) -> io::Result<tokio::runtime::Runtime>;
    /// Starts a metered thread.
    fn spawn_metered_thread(&self, name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<JoinHandle<()>>;
    /// Runs `allocate`, and counts the memory that it has allocated as in flight.
    fn charge_allocations(&self, allocate: &mut dyn FnMut()) -> InFlightCharge;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts nothing.
    impl Meter for () {
        fn build_metered_runtime(&self) -> io::Result<tokio::runtime::Runtime> {
            tokio::runtime::Builder::new_current_thread().enable_all().build()
        }

        fn spawn_metered_thread(&self, name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<JoinHandle<()>> {
            std::thread::Builder::new().name(name.to_owned()).stack_size(8 << 20).spawn(work)
        }

        fn charge_allocations(&self, allocate: &mut dyn FnMut()) -> InFlightCharge {
            allocate();
            Box::new(())
        }
    }
}
