name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        part: [advisories, simulation, checked, large, unsafe, fuzz, portable, compressed, upgrade, deploy]
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: { image: "rust:1.95-bookworm", options: --privileged --init }
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/nightly ${{ matrix.part }}
      - if: failure() && matrix.part == 'fuzz'
        uses: actions/upload-artifact@v4
        with: { name: inputs-that-fail, path: server/fuzz/artifacts }
