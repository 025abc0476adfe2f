//! Connections that one caller uses exclusively: for a blocking command, or while it watches keys.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    config::{Config, LinkConfig, seed::HostPort},
    conn::Conn,
    error::{BusyLimit, ClientError},
    runtime::TaskSpawner,
};

/// The longest wait of a blocking command without a timeout.
pub(crate) const FOREVER: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// The connections for blocking commands. Idle ones are reused.
pub(crate) struct BlockingPool {
    idle: Mutex<Vec<Conn>>,
    count: AtomicUsize,
    count_max: usize,
    link_config: Arc<LinkConfig>,
}

/// A connection that is reserved for one blocking command. Dropping it before the command has ended closes the
/// connection. If the connection stayed open, the node could send an element to a caller that does not wait any more.
pub(crate) struct PooledConn {
    pool: Arc<BlockingPool>,
    conn: Option<Conn>,
}

impl BlockingPool {
    pub(crate) fn new(config: &Config) -> Self {
        // Disable the silence timeout, because nothing arrives while a command blocks. Drop the observers, so that
        // closing such a connection does not refresh the slot table.
        let link = LinkConfig { silence_max: FOREVER, observers: Vec::new(), ..config.link.clone() };
        Self {
            idle: Mutex::default(),
            count: AtomicUsize::new(0),
            count_max: config.blocking_connections_max,
            link_config: Arc::new(link),
        }
    }

    pub(crate) fn borrow(
        self: &Arc<Self>,
        addr: &HostPort,
        runtime: &Arc<TaskSpawner>,
    ) -> Result<PooledConn, ClientError> {
        let mut idle = self.idle.lock();
        // Removes connections that were lost while they were idle.
        let before = idle.len();
        idle.retain(Conn::is_up);
        self.count.fetch_sub(before - idle.len(), Ordering::Relaxed);

        if let Some(place) = idle.iter().position(|conn| conn.addr() == addr) {
            return Ok(PooledConn { pool: self.clone(), conn: Some(idle.swap_remove(place)) });
        }

        if self.count.load(Ordering::Relaxed) >= self.count_max {
            // Closes an idle connection to another node to make room.
            if idle.pop().is_none() {
                let limit = BusyLimit::Connections(self.count_max);
                return Err(ClientError::Busy { node: addr.to_string().into(), limit });
            }
            self.count.fetch_sub(1, Ordering::Relaxed);
        }

        self.count.fetch_add(1, Ordering::Relaxed);
        let conn = Conn::new(addr.clone(), self.link_config.clone(), runtime.clone());
        Ok(PooledConn { pool: self.clone(), conn: Some(conn) })
    }

    /// Closes all idle connections.
    pub(crate) fn close(&self) {
        let idle = std::mem::take(&mut *self.idle.lock());
        self.count.fetch_sub(idle.len(), Ordering::Relaxed);
    }
}

impl PooledConn {
    /// Returns the connection. It is always `Some` here: only `give_back` and `drop` take it out.
    pub(crate) fn conn(&self) -> Option<&Conn> {
        self.conn.as_ref()
    }

    /// Returns the connection to the pool, after its command has ended.
    pub(crate) fn give_back(mut self) {
        if let Some(conn) = self.conn.take() {
            self.pool.idle.lock().push(conn);
        }
    }
}

impl Drop for PooledConn {
    fn drop(&mut self) {
        if self.conn.take().is_some() {
            self.pool.count.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
