//! Checks the database for settings that would make the invalidator miss a change or harm the database. The checks only
//! read.

use postgres_protocol::escape::{escape_identifier, escape_literal};

use crate::{
    Error, Result,
    config::{Config, PostgresConfig, TableConfig},
    connection::{APPLICATION_NAME, Connection},
    template::Template,
};

#[derive(Default)]
pub(crate) struct Findings {
    /// A psql script that describes and fixes the problems.
    script: Vec<String>,
    /// Whether some changes are missing from the replication stream.
    pub(crate) has_gap: bool,
    /// Whether a table has a problem that the script cannot fix.
    has_unfixable_table: bool,
    /// The configured tables, each as its SQL name and its OID.
    pub(crate) tables: Vec<[String; 2]>,
    /// The partitions and child tables of the configured tables.
    parts: Vec<String>,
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

    fn add_unfixable_problem(&mut self, problem: String) {
        self.add_sql_comment(&problem);
        self.has_unfixable_table = true;
    }
}

/// Checks the server's settings and the user.
pub(crate) async fn server_settings(primary: &mut Connection, config: &PostgresConfig) -> Result<Findings> {
    let grant =
        format!("-- The user may not read the log.\nALTER ROLE {} REPLICATION;", escape_identifier(&config.user));
    let faults = [
        ("pg_is_in_recovery()", "-- This is a standby. Set `host` to the primary."),
        (
            "current_setting('wal_level') <> 'logical'",
            "-- The log has no rows. Restart PostgreSQL after this:\nALTER SYSTEM SET wal_level = logical;",
        ),
        (
            &format!("current_setting('max_slot_wal_keep_size') = '-1' AND NOT {}", config.allow_unbounded_log),
            "-- A stopped invalidator would fill the disk. Set `allow-unbounded-log`, or a limit for all slots:\n\
             ALTER SYSTEM SET max_slot_wal_keep_size = '10GB';\nSELECT pg_reload_conf();",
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
    let found = primary.query_row::<5>(&format!("SELECT {}", faults.map(|(condition, _)| condition).join(","))).await?;
    let script = found.iter().zip(faults).filter(|(found, _)| *found == "t").map(|(_, (_, text))| text.to_owned());
    Ok(Findings { script: script.collect(), ..Findings::default() })
}

/// Checks the server, the tables and the publication.
pub(crate) async fn all(primary: &mut Connection, config: &Config) -> Result<Findings> {
    let mut findings = server_settings(primary, &config.postgres).await?;
    let publication = &config.postgres.publication;
    for (name, table) in &config.tables {
        check_table(primary, name, table, publication, &mut findings).await?;
    }
    // Require all kinds of changes. Reject `publish_via_partition_root`, which hides the TRUNCATE of a partition.
    let is_complete = "pubinsert AND pubupdate AND pubdelete AND pubtruncate AND NOT pubviaroot";
    let found =
        primary.query(&format!("SELECT {is_complete} FROM pg_publication WHERE pubname = '{publication}'")).await?;
    findings.has_gap |= found != [["t"]];
    if findings.has_gap {
        let sql = format!(
            "SELECT relid::regclass FROM pg_publication, pg_get_publication_tables(pubname) WHERE pubname = '{publication}'"
        );
        let is_ours = |name: &String| findings.parts.contains(name) || findings.tables.iter().any(|[it, _]| it == name);
        if let Some([other]) = primary.query(&sql).await?.iter().find(|[name]| !is_ours(name)) {
            findings.add_unfixable_problem(format!(
                "The publication lacks changes, and has {other} for another reader. Drop it, or change `publication`."
            ));
        }
    }
    // Publish the tables last, because UPDATE fails on a published table without a replica identity.
    if findings.has_gap && !findings.has_unfixable_table {
        let tables = Vec::from_iter(findings.tables.iter().map(|[name, _]| name.as_str())).join(", ");
        findings.add_sql_comment("The publication must have all changes of the tables.");
        findings.script.extend(found.first().map(|_| format!("DROP PUBLICATION \"{publication}\";")));
        findings.script.push(format!("CREATE PUBLICATION \"{publication}\" FOR TABLE {tables};"));
    }
    Ok(findings)
}

async fn check_table(
    primary: &mut Connection,
    name: &str,
    table: &TableConfig,
    publication: &str,
    findings: &mut Findings,
) -> Result<()> {
    let literal = escape_literal(name);
    let sql = format!(
        "SELECT attname FROM pg_attribute
         WHERE attrelid = to_regclass({literal}) AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum"
    );
    let logged = primary.query::<1>(&sql).await?.into_flattened();
    let columns = || table.keys.iter().flat_map(Template::columns);
    if logged.is_empty() {
        findings.add_unfixable_problem(format!("There is no table {name}. Correct the name, or add its schema."));
        return Ok(());
    }
    if let Some(column) = columns().find(|column| !logged.iter().any(|name| name == column)) {
        findings.add_unfixable_problem(format!(
            "The log has no column {name}.{column}. Its `keys` can use: {}.",
            logged.join(", ")
        ));
        return Ok(());
    }
    let sql = format!(
        "SELECT oid::regclass, oid, relkind = 'p' AND oid NOT IN (SELECT indrelid FROM pg_index WHERE indisprimary)
         FROM pg_class WHERE oid = to_regclass({literal})"
    );
    let [quoted, oid, lacks_key] = primary.query_row(&sql).await?;
    findings.tables.push([quoted, oid]);
    if lacks_key == "t" {
        findings.add_unfixable_problem(format!(
            "Give {name} a primary key. Once published, its new partitions would refuse UPDATE."
        ));
    }
    let sql = include_str!("tables.sql")
        .replace("$publication", &escape_literal(publication))
        .replace("$table", &literal)
        .replace("$columns", &format!("ARRAY[{}]::name[]", Vec::from_iter(columns().map(escape_literal)).join(",")));
    for [part, is_logged, has_identity, is_published] in primary.query(&sql).await? {
        if is_logged != "t" {
            findings.add_unfixable_problem(format!("{part} writes no log. Name only ordinary, logged tables."));
            continue;
        }
        if has_identity != "t" {
            findings.add_sql_comment(&format!("The log lacks old values that the keys of {part} need."));
            // Set a lock timeout: while the ALTER waits for its lock, it blocks all queries of the table.
            findings.script.push(format!("SET lock_timeout = '1s'; ALTER TABLE {part} REPLICA IDENTITY FULL;"));
        }
        findings.has_gap |= is_published != "t";
        findings.parts.push(part);
    }
    Ok(())
}
