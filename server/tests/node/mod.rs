//! Tests of a node over real sockets: the built binary, and the `redis` client.

mod acl;
mod basics;
mod blocking;
mod certificates;
mod client;
mod config;
mod foreign_requests;
mod geo;
mod hashes;
mod info;
mod jitter;
mod keys;
mod lists;
mod memory;
mod pubsub;
mod scripts;
mod sets;
mod shield;
mod startup;
mod streams;
mod strings;
mod tls;
mod topology;
mod tracking;
mod unix_socket;
mod zsets;
