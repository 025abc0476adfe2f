//! Bad input over real sockets. It must never cause a panic, affect other connections, or make memory exceed its bound.
//!
//! | module | input |
//! |---|---|
//! | [`frames`] | random bytes, and valid pipelines with errors |
//! | [`headers`] | headers that announce more data than arrives |
//! | [`slow_clients`] | clients that do not read, do not continue, or never stop |
//! | [`wrong_types`] | commands on keys of another type |
//! | [`integers`] | numbers out of range |
//! | [`calls`] | every command with random arguments |
//! | [`long_strings`] | strings that arrive in pieces |
//! | [`payloads`] | serialized values with errors |

mod calls;
mod frames;
mod headers;
mod integers;
mod long_strings;
mod payloads;
mod slow_clients;
mod victim;
mod wrong_types;
