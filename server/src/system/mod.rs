//! What the operating system provides to all rooms: clocks, limits, secret random numbers and listening sockets.
//! Only [`os`] may use what a single system has.

pub mod clock;
pub mod limits;
pub mod os;
pub(crate) mod secret;
pub mod socket;
