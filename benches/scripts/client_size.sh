#!/usr/bin/env bash
# Builds a minimal program with the client from nothing. Prints the processor time of the build, and the program's size.
#
#     benches/scripts/client_size.sh REPOSITORY 'default-features = false'
set -euo pipefail
repository=$(realpath "$1")
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir src
cp "$repository/Cargo.lock" .
cat > Cargo.toml <<END
[package]
name = "service"
edition = "2024"

[dependencies]
rondache-client = { path = "$repository/client", $2 }
tokio = { version = "1", features = ["rt", "macros"] }

[profile.release]
strip = true
END
cat > src/main.rs <<END
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = rondache_client::Client::builder().seed("127.0.0.1:6379").build().await?;
    println!("{:?}", client.get::<Option<String>>("key").await?);
    Ok(())
}
END
cargo fetch --quiet
TIMEFORMAT="$2: %U s"
time cargo build --quiet --release
echo "$(stat --format %s target/release/service) bytes"
