# make runs as root, because it installs missing packages and the tests create network namespaces.
# PATH and HOME are passed on so that root uses the runner's Rust and Go toolchains.
name: Nightly

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  simulation:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      # TIME applies to each test, and the runner runs only as many tests at once as it has cores.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" make sim TIME=15m

  slow:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: sudo env "PATH=$PATH" "HOME=$HOME" make test-slow

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: sudo env "PATH=$PATH" "HOME=$HOME" make fuzz TIME=30m
      - if: failure()
        uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: fuzz-failures
          path: target/fuzz/failures

  # make test-real, in parts because of the time limit of a job. The first part has the tests that the next three do not select.
  k3s:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        part:
          - 'SUITES=k3s EXCLUDE="backups:: applications:: control_plane:: cluster_life"'
          - 'SUITES=k3s ONLY=backups::'
          - 'SUITES=k3s ONLY=applications::'
          - 'SUITES=k3s ONLY="control_plane:: cluster_life"'
          - 'SUITES="apps ingress"'
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
          # An earlier commit is built for the mixed-version scenario.
          fetch-depth: 0
      - run: sudo env "PATH=$PATH" "HOME=$HOME" make test-real ${{ matrix.part }}
