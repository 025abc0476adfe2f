//! Nodes that serve each other's clients, over real sockets. Some tests set the routes by hand, others use clusters
//! that form themselves (`replicas`).

mod basics;
mod batches;
mod blocking;
mod formed;
mod idle;
mod local_caches;
mod many;
mod pipelines;
mod pubsub;
mod redirects;
mod renames;
mod replicas;
mod scripts;
mod shield;
mod support;
mod tracking;
mod transactions;
mod users;
mod wait;
mod whole_databases;
