//! What the operating system provides to a node: clocks, limits, durable files, secret random numbers and listening
//! sockets. Only [`os`] may use platform-specific features.

pub mod clock;
pub mod disk;
pub mod limits;
pub mod log_limit;
pub mod os;
pub mod quota;
pub mod secret;
pub mod socket;
