//! RESP, the Redis protocol, in its versions 2 and 3.
//!
//! | module | for | holds |
//! |---|---|---|
//! | [`request`] | servers | the parser of requests |
//! | [`writer`] | servers | the writer of replies |
//! | [`value`] | clients | replies as values |
//! | [`decoder`] | clients | the decoder of replies |
//! | [`client`] | tools and tests | requests as bytes, and replies from a stream |
//! | [`double`] | both | how numbers are written |

pub mod client;
pub mod decoder;
pub mod double;
pub mod inline;
pub mod number;
pub mod request;
pub mod value;
pub mod writer;
