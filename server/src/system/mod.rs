//! What the operating system provides to all rooms: clocks, limits, secret random numbers and listening sockets.
//! Only [`os`] may use what a single system has.

pub(crate) mod clock;
pub(crate) mod limits;
pub mod os;
pub(crate) mod secret;
pub(crate) mod socket;
