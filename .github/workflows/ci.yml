# make runs as root, because it installs missing packages and the tests create network namespaces.
# PATH and HOME are passed on so that root uses the runner's Rust and Go toolchains.
name: CI

on:
  push:
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: sudo env "PATH=$PATH" "HOME=$HOME" EXCLUDE= .ci/run

  # The cross build of a release, on the distribution of the release workflow.
  arm:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: sudo env "PATH=$PATH" "HOME=$HOME" ARCH=aarch64 ONLY=deb make dist

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: sudo env "PATH=$PATH" "HOME=$HOME" make --keep-going advisories deny

  # The checks that make test-all leaves out.
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - run: sudo env "PATH=$PATH" "HOME=$HOME" make --keep-going doc lint-workflows lint-fuzz
