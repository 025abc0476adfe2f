//! Waits until commits from the replication stream are visible to queries.
//!
//! The primary writes a commit to the WAL before snapshots include it. With a synchronous standby that gap has no
//! bound. Standbys are asked for their replay position, because their snapshots do not list running transactions.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::{
    Error, Result,
    config::PostgresConfig,
    connection::{Connection, Lsn, parse_number},
    servers::Servers,
};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(8);
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Commits {
    pub(crate) xids: Vec<u32>,
    /// A standby that has replayed up to this position has all these commits.
    pub(crate) replayed: Lsn,
}

/// A transaction snapshot of the primary, with 32-bit transaction ids as in the replication stream.
pub(crate) struct Snapshot {
    xmax: u32,
    running: Vec<u32>,
}

impl Snapshot {
    /// Parses `xmin:xmax:running,running`.
    fn parse(text: &str) -> Result<Self> {
        let mut xids = text.split_terminator([':', ',']).map(|xid| parse_number::<u64>(xid).map(|xid| xid as u32));
        Ok(Self { xmax: xids.nth(1).ok_or(Error::Protocol("snapshot"))??, running: xids.collect::<Result<_>>()? })
    }

    fn sees_all(&self, xids: &[u32]) -> bool {
        xids.iter().all(|xid| xid.wrapping_sub(self.xmax).cast_signed() < 0 && !self.running.contains(xid))
    }
}

/// Returns the first snapshot in which these transactions have ended.
pub(crate) async fn wait_for_transactions_to_end(primary: &mut Connection, xids: &[u32]) -> Result<Snapshot> {
    loop {
        let [text] = primary.query_row("SELECT pg_current_snapshot()").await?;
        let snapshot = Snapshot::parse(&text)?;
        if snapshot.sees_all(xids) {
            return Ok(snapshot);
        }
        sleep(POLL_INTERVAL).await;
    }
}

struct Standby<'a> {
    host: &'a str,
    connection: Option<Connection>,
    replayed: Lsn,
}

impl<'a> Standby<'a> {
    async fn poll_replay_position(&mut self, config: &PostgresConfig) -> Result<()> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(config, self.host).await?,
        };
        let mut rows = connection.query("SELECT pg_last_wal_replay_lsn() - '0/0' WHERE pg_is_in_recovery()").await?;
        let [replayed] = rows.pop().ok_or_else(|| Error::Changed(format!("the role of {}", self.host)))?;
        self.replayed = parse_number(&replayed)?;
        self.connection = Some(connection);
        Ok(())
    }
}

/// Tracks which commits are visible on the primary and the standbys. It caches each server's last reply, so that it
/// needs no query per commit.
pub(crate) struct CommitVisibility<'a> {
    config: &'a PostgresConfig,
    primary: Connection,
    snapshot: Snapshot,
    standbys: Vec<Standby<'a>>,
}

impl<'a> CommitVisibility<'a> {
    pub(crate) async fn new(servers: &Servers<'a>) -> Result<Self> {
        let mut primary = servers.open_primary().await?;
        let snapshot = wait_for_transactions_to_end(&mut primary, &[]).await?;
        let standbys = servers.standbys().map(|host| Standby { host, connection: None, replayed: 0 }).collect();
        Ok(Self { config: servers.config, primary, snapshot, standbys })
    }

    /// Waits until the transactions that are open now have ended, and all servers show them.
    pub(crate) async fn wait_for_open_transactions(&mut self) -> Result<()> {
        let open = self.primary.query("SELECT transactionid FROM pg_locks WHERE locktype = 'transactionid'").await?;
        let xids: Vec<u32> = open.iter().map(|[xid]| parse_number(xid)).collect::<Result<_>>()?;
        wait_for_transactions_to_end(&mut self.primary, &xids).await?;
        let [written] = self.primary.query_row("SELECT pg_current_wal_flush_lsn() - '0/0'").await?;
        self.wait_until_visible(&Commits { xids, replayed: parse_number(&written)? }).await
    }

    /// Whether all servers show these commits, judging by the state that `wait_until_visible` last read. Sends no
    /// query.
    pub(crate) fn are_visible(&self, commits: &Commits) -> bool {
        self.snapshot.sees_all(&commits.xids)
            && self.standbys.iter().all(|standby| standby.replayed >= commits.replayed)
    }

    /// Waits until the commits are visible on all servers. That includes a standby that is down, because it will serve
    /// old rows when it returns.
    pub(crate) async fn wait_until_visible(&mut self, commits: &Commits) -> Result<()> {
        for standby in &mut self.standbys {
            let mut warn_at = Instant::now() + WARNING_INTERVAL;
            while standby.replayed < commits.replayed {
                if Instant::now() > warn_at {
                    tracing::warn!("the standby {} is far behind, paused, or follows another server", standby.host);
                    warn_at += WARNING_INTERVAL;
                }

                if let Err(error) = standby.poll_replay_position(self.config).await {
                    tracing::warn!("waiting for the standby {}: {error}", standby.host);
                    sleep(RECONNECT_PAUSE).await;
                }
                sleep(POLL_INTERVAL).await;
            }
        }

        self.snapshot = wait_for_transactions_to_end(&mut self.primary, &commits.xids).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Snapshot;

    #[test]
    fn snapshot_is_right_where_ids_wrap_around() {
        let snapshot = Snapshot::parse("4294967295:4294967302:4294967295,4294967300").unwrap();
        assert!(snapshot.sees_all(&[u32::MAX - 1, 3, 5]));
        assert!([u32::MAX, 4, 6, 7].iter().all(|xid| !snapshot.sees_all(&[*xid])));
    }
}
