//! Searches for faults of clusters, in one thread and in virtual time. They link the optimised libraries of a node.
//!
//! | module | runs |
//! |---|---|
//! | `clusters` | whole nodes and their clients, through random faults |
//! | `gossip` | up to a thousand members that only exchange gossip |
//! | `models` | the protocols of one slot, through every state up to a bound |
//! | `churn` | the placement, through long series of joins and leaves |
//! | `avalanches` | one node and its clients, through the avalanches that it forecasts |

mod avalanches;
mod churn;
mod clusters;
mod gossip;
mod models;

/// The node's allocator. With the system's, a run takes a tenth longer.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
