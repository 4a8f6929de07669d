# Installs FLoBC on kind with the real images, for each pull request that touches its deployment.
name: kind
on:
  pull_request:
    paths:
      - .dockerignore
      - .github/workflows/kind.yaml
      - Makefile
      - charts/**
      - flobc/adapters/kubernetes/**
      - flobc/ops/k8s_jobs/**
      - k8s/**
      - pyproject.toml
      - requirements/**
      - services/**
      - skaffold.yaml
      - tests/cluster/**
      - tests/support/cluster/**
      - tests/support/images.*
  workflow_dispatch:
permissions: {contents: read}
concurrency:
  group: kind-${{ github.ref }}
  cancel-in-progress: true
defaults:
  run: {shell: bash} # with pipefail

jobs:
  kind:
    runs-on: ubuntu-latest # has Docker, kind and kubectl
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        helm: [v3.19.0, v4.2.0]
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - uses: azure/setup-helm@v4
        with: {version: "${{ matrix.helm }}"}
      - name: Install skaffold
        run: |
          curl --fail --location --output skaffold https://storage.googleapis.com/skaffold/releases/v2.24.0/skaffold-linux-amd64
          sudo install skaffold /usr/local/bin && rm skaffold
      - run: make e2e-kind
