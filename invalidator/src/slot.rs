//! The replication slot, which holds the invalidator's position in the WAL.
//!
//! A missing slot means that all prefixes must be invalidated. The cache forgets the [tables' shapes](crate::tables) before
//! a new slot is made, so that is also known after a crash. The slot's name ends with the timeline, so it is missing after
//! a promotion or a point-in-time recovery.

use std::time::Duration;

use crate::{
    Error, Result,
    cache::Cache,
    check,
    config::{Config, PostgresConfig},
    connection::{Connection, parse_number},
    metrics,
    servers::Servers,
    tables,
};

/// After this time the stream begins, and `tables::watch` invalidates the prefixes beside it. A standby may be stuck.
const STREAM_DELAY_MAX: Duration = Duration::from_secs(10);

/// An SQL fragment for a FROM clause that selects this invalidator's replication slots of all timelines.
fn own_slots_sql(config: &PostgresConfig) -> String {
    format!(
        "pg_replication_slots WHERE database = current_database() AND slot_name ~ '^{}_t[0-9]+$'",
        config.publication
    )
}

/// Tries to take the advisory lock that lets only one invalidator use the replication slot. The lock is released when
/// the connection closes.
pub(crate) async fn try_lock(primary: &mut Connection, config: &PostgresConfig) -> Result<bool> {
    let attempt = format!("pg_try_advisory_lock(hashtextextended('rondache-invalidator {}', 0))", config.publication);
    primary.query_bool(&attempt).await
}

/// Whether this invalidator has a slot, and so has worked before.
pub(crate) async fn exists(primary: &mut Connection, config: &PostgresConfig) -> Result<bool> {
    primary.query_bool(&format!("EXISTS (SELECT FROM {})", own_slots_sql(config))).await
}

/// Drops this invalidator's replication slots, and returns their names.
pub(crate) async fn remove(primary: &mut Connection, config: &PostgresConfig) -> Result<Vec<String>> {
    let sql = format!("SELECT slot_name, pg_drop_replication_slot(slot_name) FROM {}", own_slots_sql(config));
    Ok(primary.query(&sql).await?.into_iter().map(|[name, _]| name).collect())
}

/// Drops the slots that former primaries have kept, and that would hold their logs.
pub(crate) async fn remove_from_standbys(servers: &Servers<'_>) {
    for host in servers.standbys() {
        if let Err(error) =
            async { remove(&mut Connection::open(servers.config, host).await?, servers.config).await }.await
        {
            tracing::warn!("{host} may have an old slot: {error}");
        }
    }
}

/// Updates the metrics for the replication slot's lag and retained WAL.
pub(crate) async fn update_metrics(primary: &mut Connection, config: &PostgresConfig) -> Result<()> {
    let sql = format!(
        "SELECT pg_current_wal_flush_lsn() - '0/0', coalesce(min(confirmed_flush_lsn) - '0/0', 0),
            coalesce(pg_current_wal_insert_lsn() - min(restart_lsn), 0) FROM {} HAVING NOT pg_is_in_recovery()",
        own_slots_sql(config)
    );
    for [written, confirmed, held_bytes] in primary.query(&sql).await? {
        metrics::record_wal_positions(parse_number(&written)?, parse_number(&confirmed)?);
        metrics::RETAINED_WAL_BYTES.set(parse_number(&held_bytes)?);
    }
    Ok(())
}

/// Returns the name of a usable replication slot, and creates the slot if necessary. The caller must hold the advisory
/// lock.
pub(crate) async fn ensure(
    primary: &mut Connection,
    config: &Config,
    servers: &Servers<'_>,
    cache: &Cache<'_>,
) -> Result<String> {
    let postgres = &config.postgres;
    let [_, timeline, _, _] = servers.open_for_replication().await?.query_row("IDENTIFY_SYSTEM").await?;
    let name = format!("{}_t{}", postgres.publication, parse_number::<u32>(&timeline)?);
    if primary
        .query_bool(&format!(
            "'{name}' IN (SELECT slot_name FROM {} AND wal_status <> 'lost')",
            own_slots_sql(postgres)
        ))
        .await?
    {
        return Ok(name);
    }

    remove(primary, postgres).await?;
    if primary.query_bool(&format!("'{name}' IN (SELECT slot_name FROM pg_replication_slots)")).await? {
        return Err(Error::NotReady(vec![format!("-- Another database has the slot {name}. Change `publication`.")]));
    }

    tracing::warn!("the slot {name} is new or was lost: invalidating all prefixes when open transactions have ended");
    cache.forget_shapes().await?;
    primary.query_row::<1>(&format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')")).await?;

    let shapes = check::all(primary, config).await?.shapes;
    let invalidation = tokio::time::timeout(STREAM_DELAY_MAX, tables::invalidate(config, servers, cache, &shapes));
    invalidation.await.unwrap_or(Ok(())).map(|()| name)
}
