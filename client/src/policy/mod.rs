//! The client's decisions: whether to retry, which node serves a read, when to hedge it, and which nodes to avoid.
//!
//! This module does not use the network, the clock or a global random generator. The caller passes the time and the
//! generator, so that tests can run in virtual time and with fixed seeds.
//!
//! | file | decides |
//! |---|---|
//! | `budget` | how many additional requests (retries, hedges) are allowed |
//! | `backoff` | how long to wait before the next attempt |
//! | `load` | measures each node: requests in flight, latency |
//! | `read` | which node of a slot serves a read |
//! | `hedge` | when a read is sent to a second node |
//! | `ewma`, `quantile` | estimators for the other files |

mod backoff;
mod budget;
mod ewma;
mod hedge;
mod load;
mod quantile;
mod read;

pub(crate) use backoff::Backoff;
pub(crate) use budget::{BudgetConfig, ExtraRequestBudget};
use ewma::Ewma;
pub use hedge::HedgeConfig;
pub(crate) use hedge::{Hedger, RaceWinner};
pub(crate) use load::NodeLoad;
use quantile::DecayingQuantile;
pub use read::ReadPolicy;
pub(crate) use read::{Candidate, ReadSelector};
