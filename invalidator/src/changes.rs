//! Turns the replication stream into batches of keys. A batch may hold many transactions, or a part of one.

use std::collections::{BTreeSet, HashMap};

use postgres_protocol::escape::escape_literal;

use crate::{
    Error, Result,
    config::{Config, TableConfig},
    connection::{Connection, Lsn, Reader},
    metrics,
    pgoutput::{Event, Tuple, decode},
    servers::Servers,
    template::Template,
    visibility::{Commits, wait_for_transactions_to_end},
};

/// A batch ends when it reaches this size, or as soon as the stream pauses.
const BATCH_TARGET_BYTES: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct Batch<'a> {
    /// The keys to delete, each terminated by NUL, which PostgreSQL's text values cannot contain.
    keys: String,
    /// The template of each key.
    templates: Vec<&'a Template>,
    pub(crate) prefixes: BTreeSet<&'a str>,
    pub(crate) commits: Commits,
    /// The WAL position to confirm to PostgreSQL once the keys of this and all earlier batches are deleted. 0: none.
    pub(crate) end: Lsn,
}

impl Batch<'_> {
    pub(crate) fn keys(&self) -> impl Iterator<Item = (&str, &Template)> {
        self.keys.split_terminator('\0').zip(self.templates.iter().copied())
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.keys.capacity()
            + self.templates.capacity() * size_of::<&Template>()
            + self.commits.xids.capacity() * size_of::<u32>()
    }
}

/// The keys and prefixes that depend on one table or partition.
#[derive(Default)]
struct Relation<'a> {
    /// The key templates, each with the indexes of its columns in a row.
    templates: Vec<(&'a Template, Vec<usize>)>,
    prefixes: Vec<&'a str>,
    /// Whether keys cannot be built from the logged rows. Then each change invalidates the table's prefixes.
    is_opaque: bool,
}

impl<'a> Relation<'a> {
    fn append_keys(&self, rows: &[Tuple<'_>], is_update: bool, batch: &mut Batch<'a>) {
        for (template, indexes) in &self.templates {
            let is_same = |index: &usize| rows.iter().all(|row| row.get(*index) == rows[0].get(*index));
            if is_update && template.watched.is_some() && indexes.iter().all(is_same) {
                continue;
            }
            let key = |row: &Tuple<'_>| template.render(indexes.iter().map(|index| *row.get(*index)?));
            let mut keys = Vec::from_iter(rows.iter().filter_map(key));
            keys.dedup();
            batch.keys.extend(keys.iter().flat_map(|key| [key, "\0"]));
            batch.templates.extend(keys.iter().map(|_| template));
        }
    }
}

struct Transaction<'a> {
    xid: u32,
    commit_start: Lsn,
    /// The prefixes that this transaction has already added to a batch. Once is enough, because all its rows become
    /// visible together.
    prefixes: BTreeSet<&'a str>,
}

pub(crate) struct ChangeStream<'a> {
    config: &'a Config,
    stream: Reader,
    catalog: Connection,
    relations: HashMap<u32, Relation<'a>>,
    transaction: Option<Transaction<'a>>,
}

impl<'a> ChangeStream<'a> {
    pub(crate) async fn new(config: &'a Config, servers: &Servers<'_>, stream: Reader) -> Result<Self> {
        let catalog = servers.open_primary().await?;
        Ok(Self { config, stream, catalog, relations: HashMap::new(), transaction: None })
    }

    pub(crate) async fn next(&mut self) -> Result<Batch<'a>> {
        let mut batch = Batch::default();
        loop {
            match decode(&self.stream.read_copy_data().await?)? {
                // Confirm keepalive positions, too. Otherwise the replication slot would retain WAL while only other
                // tables change.
                Event::Keepalive { sent } if self.transaction.is_none() => batch.end = batch.end.max(sent),
                Event::Keepalive { .. } | Event::Other => {}
                Event::Begin { commit_start, xid } => {
                    self.transaction = Some(Transaction { xid, commit_start, prefixes: BTreeSet::new() });
                }
                Event::Commit { end } => {
                    self.transaction = None;
                    batch.end = end;
                }
                Event::Relation { oid, name, identity } => {
                    let relation = self.resolve_relation(oid, name, &identity).await?;
                    self.relations.insert(oid, relation);
                }
                Event::Rows { oid, rows, is_update } => {
                    self.add_changed_rows(&mut batch, oid, Some((&rows, is_update)))?
                }
                Event::Truncate { oids } => {
                    oids.iter().try_for_each(|oid| self.add_changed_rows(&mut batch, *oid, None))?
                }
            }

            if batch.keys.len() >= BATCH_TARGET_BYTES || !self.stream.has_message() {
                batch.keys.shrink_to_fit();
                return Ok(batch);
            }
        }
    }

    /// Adds the keys of changed rows to the batch. `rows` is `None` if all rows have changed (TRUNCATE).
    fn add_changed_rows(&mut self, batch: &mut Batch<'a>, oid: u32, rows: Option<(&[Tuple<'_>], bool)>) -> Result<()> {
        let (Some(transaction), Some(relation)) = (&mut self.transaction, self.relations.get(&oid)) else {
            return Err(Error::Protocol("row"));
        };

        match rows {
            Some((rows, is_update)) if !relation.is_opaque => relation.append_keys(rows, is_update, batch),
            _ => batch.prefixes.extend(relation.prefixes.iter().filter(|prefix| transaction.prefixes.insert(prefix))),
        }

        if batch.commits.xids.last() != Some(&transaction.xid) {
            batch.commits.xids.push(transaction.xid);
            // A standby's replay position is always the end of a record. So any position after the commit record's
            // start includes the commit.
            batch.commits.replayed = transaction.commit_start.saturating_add(1);
        }
        metrics::CHANGED_ROWS.inc_by(rows.is_some().into());
        Ok(())
    }

    async fn resolve_relation(&mut self, oid: u32, name: &str, identity: &[(&str, usize)]) -> Result<Relation<'a>> {
        let mut relation = Relation::default();
        let mut tables = self.configured_tables_of(oid).await?;
        if tables.is_empty() {
            // The table may be a partition that the current transaction created. Wait until that transaction is
            // visible, and look the table up again.
            wait_for_transactions_to_end(&mut self.catalog, self.transaction.as_ref().map(|open| open.xid).as_slice())
                .await?;
            tables = self.configured_tables_of(oid).await?;
        }

        let index_of = |column| identity.iter().find(|(name, _)| *name == column).map(|found| found.1).ok_or(column);
        for table in tables {
            relation.prefixes.extend(table.prefixes.iter().map(String::as_str));
            for template in &table.keys {
                match template.columns().map(index_of).collect() {
                    Ok(indexes) => relation.templates.push((template, indexes)),
                    Err(column) => {
                        tracing::error!("the WAL lacks {name}.{column}, so these changes invalidate whole prefixes");
                        relation.is_opaque = true;
                    }
                }
            }
        }
        Ok(relation)
    }

    /// Returns the configurations that apply to table `oid`: its own, and those of its ancestors by partitioning or
    /// inheritance.
    async fn configured_tables_of(&mut self, oid: u32) -> Result<Vec<&'a TableConfig>> {
        let names = Vec::from_iter(self.config.tables.keys().map(|name| escape_literal(name))).join(",");
        let sql = format!(
            "WITH RECURSIVE up(id) AS (SELECT {oid}::oid UNION SELECT inhparent FROM pg_inherits, up WHERE inhrelid = id)
             SELECT name FROM unnest(ARRAY[{names}]) name, up WHERE {} = id",
 crate::check::oid_of("name")
        );
        Ok(self.catalog.query(&sql).await?.iter().filter_map(|[name]| self.config.tables.get(name)).collect())
    }
}
