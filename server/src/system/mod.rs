//! What the operating system provides to all rooms: clocks, secret random numbers and listening sockets.

pub mod clock;
pub(crate) mod secret;
pub mod socket;
