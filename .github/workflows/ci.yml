name: ci
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: ${{ github.ref }}
  cancel-in-progress: true
jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests make network namespaces, and use Debian's packages.
    container: { image: "rust:1.95-bookworm", options: --privileged --init }
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run
  macos:
    runs-on: macos-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup default 1.95
      - run: cargo build --release --locked
      # The README's two commands.
      - name: cargo run --release
        timeout-minutes: 5
        run: |
          cargo run --release &
          node=$!
          curl --fail --silent --show-error --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:8379/readyz
          target/release/rondache call PING
          kill "$node"
          wait "$node"
      - run: cargo test --workspace --no-fail-fast
