//! What the operating system provides to all rooms: clocks, limits, secret random numbers and listening sockets.

pub mod clock;
pub mod limits;
pub(crate) mod secret;
pub mod socket;
