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
        part: [advisories, simulation, checked, large, unsafe, fuzz, portable, compressed, upgrade, libraries, spring, ailing, soak, deploy]
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: { image: "rust:1.95-bookworm", options: --privileged --init }
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      # The soak's values are the package lists. And the container's cgroup can limit children only if it has no processes.
      - if: matrix.part == 'soak'
        run: |
          apt-get update -q
          mkdir /sys/fs/cgroup/job
          pids=$(cat /sys/fs/cgroup/cgroup.procs)
          for pid in $pids; do echo "$pid" >/sys/fs/cgroup/job/cgroup.procs || true; done
      - run: .ci/nightly ${{ matrix.part }}
      - if: failure() && matrix.part == 'fuzz'
        uses: actions/upload-artifact@v4
        with: { name: inputs-that-fail, path: server/fuzz/artifacts }
      - if: always() && matrix.part == 'soak'
        uses: actions/upload-artifact@v4
        with: { name: soak-logs, path: target/soak/*.log }
