# Runs every check that exists once a week, and the quick ones on the newest Python and on macOS.
name: scheduled
on:
  schedule:
    - cron: "17 2 * * 1"
  workflow_dispatch:
permissions: {contents: read}
defaults:
  run: {shell: bash} # with pipefail

jobs:
  release-check:
    runs-on: ubuntu-latest
    container: {image: "python:3.14-trixie", options: --privileged --init --shm-size 2g} # as in ci.yaml
    strategy:
      fail-fast: false
      matrix: # a job may take six hours
        parts: [check demo test test-slow test-base test-flower, test-lowest test-newest, soak, zoo]
    steps:
      - uses: actions/checkout@v7
        with: {fetch-depth: 0, persist-credentials: false}
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash .ci/install
      - run: make release-check PARTS="${{ matrix.parts }}"
      - if: failure()
        run: find build -name '*.log' -exec tail -v -n 200 {} +

  cluster: # the tests start a Kubernetes node as root (docs/development/test-cluster.md)
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: actions/setup-python@v7
        with: {python-version-file: .python-version}
      - uses: mamba-org/setup-micromamba@v3
      - run: >-
          sudo apt-get update && sudo apt-get install -y etcd-server containernetworking-plugins conntrack debootstrap
          docker-registry redis-server
      - run: sudo env "PATH=$PATH" make cluster-tools release-check PARTS=e2e-cluster
      - if: failure()
        run: find build -name '*.log' -exec tail -v -n 200 {} +

  platforms: # without release-check, because tests that need servers or Linux are skipped here
    runs-on: ${{ matrix.system }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {system: ubuntu-latest, python: "3.15"}
          - {system: macos-latest, python: "3.14"}
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: actions/setup-python@v7
        with: {python-version: "${{ matrix.python }}"}
      - run: make --keep-going demo test test-base
