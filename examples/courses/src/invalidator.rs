//! The invalidator as a child process. It covers the changes that the shop does not make, such as those in psql.

use std::{process::Stdio, time::Duration};

use tempfile::NamedTempFile;
use tokio::process::{Child, Command};

use crate::{Result, database::PostgresOptions};

const TABLES_TOML: &str = r#"
[tables]
"rondache_courses.courses" = { keys = ["shop:Course({id})", "shop:Catalogue", { key = "tag:prices", columns = ["title", "price"] }], prefixes = ["shop:", "tag:"] }
"rondache_courses.purchases" = { keys = ["shop:Library({customer})"], prefixes = ["shop:"] }
"#;

/// Starts the invalidator, and waits until it has created its replication slot. Dropping the `Child` kills the process.
pub(crate) async fn start(address: &PostgresOptions, node_port: u16) -> Result<Child> {
    let PostgresOptions { pg_host, pg_port, pg_user, pg_password, pg_database } = address;
    let client = address.connect().await?;
    client
        .batch_execute(
            "ALTER TABLE courses REPLICA IDENTITY FULL; CREATE PUBLICATION rondache FOR TABLE courses, purchases",
        )
        .await?;
    // Only PostgreSQL 18 and later know this option, and need it.
    _ = client.batch_execute("ALTER PUBLICATION rondache SET (publish_generated_columns = stored)").await;
    let postgres = format!("hosts = ['{pg_host}:{pg_port}']\nuser = '{pg_user}'\ndatabase = '{pg_database}'");
    let file = NamedTempFile::new()?;
    std::fs::write(&file, format!("[postgres]\n{postgres}\n[cache]\nnodes = ['127.0.0.1:{node_port}']{TABLES_TOML}"))?;

    let program = std::env::current_exe()?.with_file_name("rondache-invalidator");
    let mut command = Command::new(&program);
    command.args(["run", "--config"]).arg(file.path()).env("PGPASSWORD", pg_password).env_remove("REDISCLI_AUTH");
    let child = command.stdin(Stdio::null()).kill_on_drop(true).spawn();
    let mut child = child.map_err(|error| format!("{}: {error}", program.display()))?;
    while client.query("SELECT FROM pg_replication_slots WHERE NOT temporary", &[]).await?.is_empty() {
        if child.try_wait()?.is_some() {
            return Err("the invalidator has ended: see its messages above".into());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    eprintln!("Try: PGPASSWORD={pg_password} psql -h {pg_host} -p {pg_port} -U {pg_user} {pg_database} \\");
    eprintln!("    -c 'UPDATE rondache_courses.courses SET price = 5 WHERE id = 1'");
    Ok(child)
}
