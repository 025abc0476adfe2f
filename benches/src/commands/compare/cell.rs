//! The benchmark cases of a comparison, called cells. An example is GET at pipeline depth 16.

use std::str::FromStr;

use clap::ValueEnum;

use crate::commands::servers::parse_bytes;
use crate::load::operation::Operation;
use crate::load::prepare::UNREAD_STREAM_ENTRIES;

/// Longer values are rejected: several of them must fit into memory.
const VALUE_BYTES_MAX: usize = 64 << 20;

/// The limit on connections. They all come from one IP address, which has only about this many ephemeral ports.
const CONNECTIONS_MAX: usize = 28_000;

/// One thing to measure on every server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cell {
    /// An operation at a pipeline depth.
    Load {
        /// The operation.
        operation: Operation,
        /// Requests in a batch.
        pipeline: u64,
        /// Overrides `--connections` for this benchmark case.
        connections: Option<usize>,
    },
    /// Memory, and CPU of SET and GET, with values of this many bytes.
    Value(usize),
    /// Bytes per key.
    Memory {
        /// Whether every key has a TTL.
        with_ttl: bool,
    },
}

impl FromStr for Cell {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "memory" => return Ok(Self::Memory { with_ttl: false }),
            "memory-ttl" => return Ok(Self::Memory { with_ttl: true }),
            _ => {}
        }
        if let Some(size) = text.strip_prefix("value:") {
            return match parse_bytes(size)? as usize {
                size @ 1..=VALUE_BYTES_MAX => Ok(Self::Value(size)),
                _ => Err(format!("{size} is no size between 1 and {VALUE_BYTES_MAX} bytes")),
            };
        }
        let (text, connections) = match text.split_once('@') {
            Some((text, count)) => match count.parse() {
                Ok(count @ 1..=CONNECTIONS_MAX) => (text, Some(count)),
                _ => return Err(format!("{count:?} is no number of connections between 1 and {CONNECTIONS_MAX}")),
            },
            None => (text, None),
        };
        let (operation, pipeline) = text.split_once(':').unwrap_or((text, "1"));
        match pipeline.parse() {
            Ok(pipeline) if (1..=10_000).contains(&pipeline) => {
                Ok(Self::Load { operation: operation.parse()?, pipeline, connections })
            }
            _ => Err(format!("{pipeline:?} is no pipeline depth between 1 and 10000")),
        }
    }
}

impl std::fmt::Display for Cell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Cell::Load { operation, pipeline, connections: None } => write!(f, "{operation}:{pipeline}"),
            Cell::Load { operation, pipeline, connections: Some(count) } => {
                write!(f, "{operation}:{pipeline}@{count}")
            }
            Cell::Value(size) => write!(f, "value:{size}"),
            Cell::Memory { with_ttl: false } => f.write_str("memory"),
            Cell::Memory { with_ttl: true } => f.write_str("memory-ttl"),
        }
    }
}

impl Cell {
    /// Default number of requests in a round: each round takes a few seconds at every depth.
    pub(crate) fn default_requests(&self) -> u64 {
        match self {
            Cell::Load { operation: Operation::Lrange(_) | Operation::Mget(_) | Operation::Mset(_), .. } => 500_000,
            Cell::Load { operation: Operation::Consume | Operation::Limiter, .. } => UNREAD_STREAM_ENTRIES,
            Cell::Load { operation: Operation::Xrange(_), .. } => 20_000,
            Cell::Load { operation: Operation::Multi(_), .. } => 100_000,
            Cell::Load { operation: Operation::Xadd, .. } => 500_000,
            Cell::Load { pipeline: 1, .. } => 300_000,
            Cell::Load { pipeline: 2..=31, .. } => 1_500_000,
            _ => 3_000_000,
        }
    }
}

/// Named sets of cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Suite {
    /// Every cell for which the project publishes a figure.
    #[default]
    Full,
    /// GET and SET at all depths.
    Strings,
    /// INCR, MGET and commands on collections, at pipeline depth 16.
    Types,
    /// Streams, a script and a transaction, at pipeline depth 16.
    Applications,
    /// Bytes per key.
    Memory,
    /// Memory and CPU by value size, from 10 B to 10 MB.
    Values,
}

/// The value sizes of [`Suite::Values`].
const VALUE_SIZES: [usize; 11] =
    [10, 64, 500, 2 << 10, 10 << 10, 16 << 10, 20 << 10, 50 << 10, 100 << 10, 1 << 20, 10 << 20];

/// The connection count of the benchmark cases that simulate a service with many instances.
const MANY_CONNECTIONS: usize = 5000;

impl Suite {
    /// The suite's cells.
    pub fn cells(self) -> Vec<Cell> {
        use Operation::{Consume, Get, Hset, Incr, Limiter, Lpush, Lrange, Mget, Multi, Sadd, Set, Xadd, Xrange, Zadd};
        let load = |operation, pipeline| Cell::Load { operation, pipeline, connections: None };
        let many =
            || [Get, Set].map(|operation| Cell::Load { operation, pipeline: 1, connections: Some(MANY_CONNECTIONS) });
        let values = || VALUE_SIZES.into_iter().map(Cell::Value);
        let strings = || [1, 16, 64].into_iter().flat_map(move |depth| [load(Get, depth), load(Set, depth)]);
        let types = || [Incr, Lpush, Hset, Zadd, Sadd, Mget(10), Lrange(100)].into_iter().map(move |op| load(op, 16));
        let applications = || [Xadd, Xrange(100), Consume, Limiter, Multi(10)].map(|op| load(op, 16));
        let memory = || [false, true].into_iter().map(|with_ttl| Cell::Memory { with_ttl });

        match self {
            Suite::Full => {
                strings().chain(many()).chain(types()).chain(applications()).chain(memory()).chain(values()).collect()
            }
            Suite::Strings => strings().collect(),
            Suite::Types => types().collect(),
            Suite::Applications => applications().into(),
            Suite::Memory => memory().collect(),
            Suite::Values => values().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cell_names_parse_back_to_the_same_cell() {
        for name in ["get:16", "mget10:1", "memory", "memory-ttl", "set:1@5000", "value:500"] {
            assert_eq!(name.parse::<Cell>().expect("known").to_string(), name);
        }
        assert_eq!("value:16kb".parse(), Ok(Cell::Value(16 << 10)));
        assert_eq!("get".parse::<Cell>().expect("known").to_string(), "get:1");
    }

    #[test]
    fn impossible_cells_are_rejected() {
        for bad in ["get:0", "get:x", "get:1000000", "nothing:1", "get:1@0", "get:1@x", "value:0", "value:1gb"] {
            assert!(bad.parse::<Cell>().is_err(), "{bad}");
        }
    }
}
