//! Models of the protocols, which are checked in every state up to a bound.

mod ownership;
mod proof;
