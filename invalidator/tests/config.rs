//! Tests of invalid configuration files. The tests that need PostgreSQL are in test_invalidator.py.

use std::{fs, process::Command};

#[test]
fn mistake_in_the_file_ends_the_start_and_names_its_remedy() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (right, wrong, remedy) in [
        ("{id}", "{id", "write a column as {name}"),
        ("user:{id}", "{id}", "must begin with one of its `prefixes`"),
        ("\"user:\"", "\"\"", "neither empty nor a pattern"),
        ("\"user:{id}\"", "", "`keys` for each"),
        ("users =", "public.users =", "into quotes"),
        ("{id}", "{id|upper}", "{email|lower}"),
        ("database", "dbname", "`database`"),
        ("[cache]", "publication = \"a'b\"\n[cache]", "a-z, 0-9 and _"),
        (":6379", ":6379/8", "as host:port"),
        ("127.0.0.1:5432", "postgres://me:secret@db", "PGPASSWORD"),
        ("[cache]", "password = \"secret\"\n[cache]", "unknown field"),
    ] {
        fs::write(&file, include_str!("../invalidator.toml").replace(right, wrong)).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_rondache-invalidator"));
        let ended = command.args(["check", "--config"]).arg(file.path()).output().unwrap();

        let message = String::from_utf8_lossy(&ended.stderr);
        assert!(
            ended.status.code() == Some(2) && message.contains(remedy) && !message.contains("secret"),
            "{wrong}: {message}"
        );
    }
}
