//! Checks the database for settings that would make the invalidator miss a change or harm the database. The checks only
//! read.

use std::collections::BTreeSet;

use postgres_protocol::escape::{escape_identifier, escape_literal};

use crate::{
    Error, Result,
    config::{Config, PostgresConfig, TableConfig},
    connection::{APPLICATION_NAME, Connection},
    tables::{Part, Shape, Shapes},
    template::Template,
};

#[derive(Default)]
pub(crate) struct Findings {
    /// A psql script that describes and fixes the problems.
    pub(crate) script: Vec<String>,
    /// Whether the publication exists. Without it there is no stream.
    pub(crate) has_publication: bool,
    pub(crate) shapes: Shapes,
}

impl Findings {
    pub(crate) fn into_result(self) -> Result<()> {
        if self.script.is_empty() { Ok(()) } else { Err(Error::NotReady(self.script)) }
    }

    /// Adds an SQL comment. Control characters are replaced to prevent SQL injection: any database user can put a line
    /// break into a name, and a superuser runs the script.
    fn add_sql_comment(&mut self, text: &str) {
        self.script.push(format!("-- {}", text.replace(char::is_control, " ")));
    }
}

/// Checks the server's settings and the user.
pub(crate) async fn server_settings(primary: &mut Connection, config: &PostgresConfig) -> Result<Findings> {
    let grant =
        format!("-- The user may not read the WAL.\nALTER ROLE {} REPLICATION;", escape_identifier(&config.user));
    let faults = [
        ("current_setting('server_version_num')::int < 150000", "-- The invalidator needs PostgreSQL 15 or later."),
        (
            "current_setting('wal_level') <> 'logical'",
            "-- The WAL has no rows. Restart PostgreSQL after this:\nALTER SYSTEM SET wal_level = logical;",
        ),
        (
            &format!("current_setting('synchronous_standby_names') ~* '[*]|{APPLICATION_NAME}'"),
            "-- Commits could wait for the invalidator. List only your standbys in synchronous_standby_names, without *.",
        ),
        (
            // Amazon RDS grants a role instead of the REPLICATION attribute.
            "NOT EXISTS (SELECT FROM pg_roles WHERE rolname = current_user AND (rolreplication OR rolsuper)
                OR rolname = 'rds_replication' AND pg_has_role(oid, 'member'))",
            &grant,
        ),
    ];

    let found = primary.query_row::<4>(&format!("SELECT {}", faults.map(|(condition, _)| condition).join(","))).await?;
    let script = found.iter().zip(faults).filter(|(found, _)| *found == "t").map(|(_, (_, text))| text.to_owned());
    Ok(Findings { script: script.collect(), ..Findings::default() })
}

/// An SQL condition: a slot could make the WAL grow without a limit, and the file does not allow that.
pub(crate) fn is_log_unbounded(config: &PostgresConfig) -> String {
    format!("current_setting('max_slot_wal_keep_size') = '-1' AND NOT {}", config.allow_unbounded_log)
}

/// An SQL expression for the OID of the table with this `name`. `to_regclass` alone would fail for a schema that the user
/// may not use.
pub(crate) fn oid_of(name: &str) -> String {
    let parts = format!("(parse_ident({name}, false))");
    format!(
        "CASE WHEN cardinality({parts}) <> 2 THEN to_regclass({name})::oid ELSE (SELECT k.oid FROM pg_class k JOIN pg_namespace s
            ON s.oid = k.relnamespace WHERE s.nspname = {parts}[1]::name AND k.relname = {parts}[2]::name) END"
    )
}

/// Checks the limit of the WAL, the publication and the tables. Such problems stop only a first start.
pub(crate) async fn all(primary: &mut Connection, config: &Config) -> Result<Findings> {
    let mut findings = Findings::default();
    let publication = &config.postgres.publication;

    // Require all kinds of changes. Reject `publish_via_partition_root`, which hides the TRUNCATE of a partition. From
    // version 18 on, UPDATE fails if the replica identity has a generated column that is not published.
    let sql = format!(
        "SELECT current_setting('server_version_num')::int >= 180000, p.xmin,
            pubinsert AND pubupdate AND pubdelete AND pubtruncate AND NOT pubviaroot AND to_jsonb(p) ->> 'pubgencols' IS DISTINCT FROM 'n',
            EXISTS (SELECT FROM pg_replication_slots WHERE database = current_database() AND slot_name ~ '^{publication}_t[0-9]+$'),
            ARRAY(SELECT prrelid::regclass FROM pg_publication_rel WHERE prpubid = p.oid
                EXCEPT SELECT inhrelid::regclass FROM pg_inherits EXCEPT SELECT unnest(ARRAY[{}])::regclass),
            puballtables OR p.oid IN (SELECT pnpubid FROM pg_publication_namespace), {}
         FROM (SELECT) one LEFT JOIN pg_publication p ON pubname = '{publication}'",
        Vec::from_iter(config.tables.keys().map(|name| oid_of(&escape_literal(name)))).join(","),
        is_log_unbounded(&config.postgres)
    );
    let [has_generated, version, is_complete, is_ours, others, is_broad, is_unbounded] =
        primary.query_row(&sql).await?;

    if is_unbounded == "t" {
        findings.script.push(
            "-- A stopped invalidator would fill the disk. Set `allow-unbounded-log`, or a limit for all slots:\n\
             ALTER SYSTEM SET max_slot_wal_keep_size = '10GB';\nSELECT pg_reload_conf();"
                .to_owned(),
        );
    }

    let others = if is_broad == "t" && is_complete != "t" { "whole schemas" } else { &others };
    let generated = if has_generated == "t" { ", publish_generated_columns = stored" } else { "" };
    let options =
        format!("(publish = 'insert, update, delete, truncate', publish_via_partition_root = false{generated})");
    findings.has_publication = !version.is_empty();
    if is_complete != "t" {
        let (verb, word) = if findings.has_publication { ("ALTER", "SET") } else { ("CREATE", "WITH") };
        findings.add_sql_comment("The publication must have all kinds of changes.");
        findings.script.push(format!("{verb} PUBLICATION \"{publication}\" {word} {options};"));
    }

    for (name, table) in &config.tables {
        let mut shape = check_table(primary, name, table, publication, &mut findings).await?;
        shape.head +=
            &format!(" {version} {:?}", Vec::from_iter(table.keys.iter().map(|key| (&key.source, &key.watched))));
        findings.shapes.insert(name.clone(), shape);
    }

    if is_ours != "t" && others != "{}" && findings.script.iter().any(|line| !line.starts_with("--")) {
        findings.script.retain(|line| line.starts_with("--"));
        findings.add_sql_comment(&format!(
            "The publication has {others} for another reader. Drop the publication, or change `publication`."
        ));
    }
    Ok(findings)
}

/// The script for the event trigger, if the database lacks it.
pub(crate) async fn missing_guard(primary: &mut Connection, config: &PostgresConfig) -> Result<Option<String>> {
    let exists =
        format!("'{}_guard' IN (SELECT evtname FROM pg_event_trigger WHERE evtenabled = 'A')", config.publication);
    Ok((!primary.query_bool(&exists).await?)
        .then(|| include_str!("guard.sql").trim_end().replace("$publication", &config.publication)))
}

async fn check_table(
    primary: &mut Connection,
    name: &str,
    table: &TableConfig,
    publication: &str,
    findings: &mut Findings,
) -> Result<Shape> {
    let literal = escape_literal(name);
    let mut shape = Shape::default();

    // A table's entry in pg_type gets a new version when the table is renamed.
    let sql = format!(
        "SELECT c.oid::regclass, c.oid, t.xmin, relkind = 'p', c.oid IN (SELECT indrelid FROM pg_index WHERE indisprimary AND indimmediate)
         FROM pg_class c JOIN pg_type t ON t.oid = reltype WHERE c.oid = {}",
 oid_of(&literal)
    );
    let Some([quoted, oid, version, is_partitioned, has_key]) = primary.query(&sql).await?.pop() else {
        let sql = format!(
            "SELECT quote_literal(oid::regclass) FROM pg_class
             WHERE relkind IN ('r', 'p') AND lower(relname) = lower(btrim(split_part({literal}, '.', -1), '\"'))"
        );
        let similar = primary.query::<1>(&sql).await?.into_flattened().join(" or ");
        let remedy =
            if similar.is_empty() { "Correct the name".to_owned() } else { format!("Write {similar} = {{ … }}") };
        findings.add_sql_comment(&format!("There is no table {name}. {remedy}."));
        return Ok(shape);
    };
    shape.head = format!("{oid} {version}");

    let sql = format!(
        "SELECT attname FROM pg_attribute
         WHERE attrelid = {oid} AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum"
    );
    let logged = primary.query::<1>(&sql).await?.into_flattened();

    let comments_before = findings.script.len();
    let columns = BTreeSet::from_iter(table.keys.iter().flat_map(Template::columns));
    if let Some(column) = columns.iter().find(|column| !logged.iter().any(|name| name == *column)) {
        findings.add_sql_comment(&format!(
            "The WAL has no column {name}.{column}. Its `keys` can use: {}.",
            logged.join(", ")
        ));
    }
    if is_partitioned == "t" && has_key != "t" {
        findings.add_sql_comment(&format!(
            "Give {name} a primary key that is not deferrable. In a publication its new partitions refuse UPDATE otherwise."
        ));
    }

    let list = |escape: fn(&str) -> String| Vec::from_iter(columns.iter().copied().map(escape)).join(", ");
    let sql = include_str!("tables.sql")
        .replace("$publication", &escape_literal(publication))
        .replace("$table", &oid)
        .replace("$columns", &format!("ARRAY[{}]::name[]", list(escape_literal)));

    let mut steps = String::new();
    let mut unpublished = BTreeSet::new();
    for [part, oid, is_logged, has_identity, full_would_harm, is_partial, began_empty, links, file, columns] in
        primary.query(&sql).await?
    {
        if is_logged != "t" {
            findings.add_sql_comment(&format!("{part} writes no WAL. Name only ordinary, logged tables."));
        } else if has_identity != "t" && full_would_harm == "t" {
            findings.add_sql_comment(&format!(
                "The WAL lacks old values of {part}. With REPLICA IDENTITY FULL its UPDATEs would fail, because of a virtual column or \
                 another publication. Give it a unique index on its primary key and ({}), and set REPLICA IDENTITY USING INDEX.",
                list(escape_identifier)
            ));
        } else if has_identity != "t" {
            steps += &format!("ALTER TABLE {part} REPLICA IDENTITY FULL; ");
        }

        if is_partial == "t" {
            steps += &format!("ALTER PUBLICATION \"{publication}\" DROP TABLE ONLY {part}; ");
        }
        if is_partial == "t" || !links.contains(':') {
            unpublished.insert(if is_partitioned == "t" { quoted.clone() } else { part });
        }
        shape.parts.insert(oid, Part { began_empty: began_empty == "t", links, file, columns });
    }

    steps.extend(
        unpublished.iter().map(|table| format!("ALTER PUBLICATION \"{publication}\" ADD TABLE ONLY {table}; ")),
    );
    if !steps.is_empty() && findings.script.len() == comments_before {
        let lack = if unpublished.is_empty() { "old values" } else { "the changes" };
        findings.add_sql_comment(&format!("The WAL lacks {lack} of {quoted}."));
        // One transaction, because UPDATE fails on a published table without a replica identity. It has a timeout,
        // because an ALTER blocks all queries of the table while it waits for its lock.
        findings.script.push(format!("BEGIN; SET LOCAL lock_timeout = '1s'; {steps}COMMIT;"));
    }
    Ok(shape)
}
