//! Invalidates a table's prefixes after a migration that has changed its rows, or their keys, without rows in the WAL.
//!
//! Each table has a [`Shape`]. The cache stores the shape for which its keys are right, so migrations are also noticed if
//! no instance ran meanwhile. If the cache has lost a shape, the table's keys count as old.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    Error, Result, cache::Cache, check, config::Config, metrics::Problems, passes::THIRD_PASS_DELAY, servers::Servers,
    visibility::CommitVisibility,
};

const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// A changed table that waits longer for its invalidation is reported as a problem.
const UNREPORTED_WAIT_MAX: Duration = Duration::from_secs(30);

/// The shape of each configured table, by its name in the file.
pub(crate) type Shapes = BTreeMap<String, Shape>;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Shape {
    /// The table's templates, and the versions of its name and of the publication in PostgreSQL's catalog.
    pub(crate) head: String,
    /// The table itself or its partitions, by their OIDs.
    pub(crate) parts: BTreeMap<String, Part>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Part {
    /// Whether it was created inside its table and the publication, so that the WAL has all of its rows.
    pub(crate) began_empty: bool,
    /// The versions of the catalog's entries that put it into its table and into the publication.
    pub(crate) links: String,
    pub(crate) file: String,
    pub(crate) columns: String,
}

impl Shape {
    /// Whether the WAL has all that has happened to the rows since `before`.
    fn follows_from(&self, before: &Self) -> bool {
        let follows = |(oid, part): (_, &Part)| match before.parts.get::<String>(oid) {
            // VACUUM FULL changes only the file, and a new column only the columns. A rewrite of values changes both.
            Some(old) => old.links == part.links && (old.file == part.file || old.columns == part.columns),
            None => part.began_empty,
        };
        self.head == before.head
            && before.parts.keys().all(|oid| self.parts.contains_key(oid))
            && self.parts.iter().all(follows)
    }
}

/// Invalidates the prefixes of these tables three times, as [`passes`](crate::passes) does with keys. Then stores their
/// shapes.
pub(crate) async fn invalidate(
    config: &Config,
    servers: &Servers<'_>,
    cache: &Cache<'_>,
    shapes: &Shapes,
) -> Result<()> {
    let prefixes = || shapes.keys().flat_map(|name| &config.tables[name].prefixes).map(String::as_str).collect();
    cache.invalidate(prefixes()).await?;

    // An open transaction may have changed rows that the stream does not get.
    CommitVisibility::new(servers).await?.wait_for_open_transactions().await?;
    for pause in [Duration::from_millis(config.postgres.delay_ms.into()), THIRD_PASS_DELAY] {
        sleep(pause).await;
        cache.invalidate(prefixes()).await?;
    }

    cache.store_shapes(shapes).await
}

/// Checks the tables again and again. `at_start` has their shapes from before the stream began.
pub(crate) async fn watch(
    config: &Config,
    servers: &Servers<'_>,
    cache: &Cache<'_>,
    at_start: &Shapes,
    problems: &Problems,
) -> Result<Infallible> {
    let mut primary = servers.open_primary().await?;
    let mut known = cache.shapes().await?;

    loop {
        let began = Instant::now();
        let found = check::all(&mut primary, config).await?;
        let pause = CHECK_INTERVAL_MIN.max(20 * began.elapsed());
        problems.replace("tables", found.script);
        if let Some((name, _)) = found.shapes.iter().find(|(name, shape)| shape.head != at_start[*name].head) {
            // The stream may have taken the table for another one.
            return Err(Error::Changed(format!("the table {name} or its publication")));
        }

        let mut changed = found.shapes.clone();
        changed.retain(|name, shape| !known.get(name).is_some_and(|before| shape.follows_from(before)));
        if !changed.is_empty() {
            tracing::warn!(tables = ?changed.keys(), "these tables are new, or have changed without rows in the WAL");
            tokio::select! {
                done = invalidate(config, servers, cache, &changed) => done?,
                () = async {
                    sleep(UNREPORTED_WAIT_MAX).await;
                    problems.replace("tables", vec!["-- A changed table waits for a long transaction or a standby.".to_owned()]);
                    std::future::pending().await
                } => {}
            }
        }

        known = found.shapes;
        cache.store_shapes(&known).await?;
        sleep(pause).await;
    }
}
