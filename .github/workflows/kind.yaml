# Installs FLoBC on kind and on minikube with the real images, for each pull request that touches its deployment.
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
    runs-on: ubuntu-latest # has Docker and kubectl
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        helm: [v3.22.2, v4.3.3]
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: actions/setup-python@v7
        with: {python-version-file: .python-version}
      - uses: azure/setup-helm@v5
        with: {version: "${{ matrix.helm }}"}
      - name: Install kind and skaffold
        run: |
          curl --fail --location --output kind https://kind.sigs.k8s.io/dl/v0.34.0/kind-linux-amd64
          sudo install kind /usr/local/bin && rm kind
          curl --fail --location --output skaffold https://storage.googleapis.com/skaffold/releases/v2.26.0/skaffold-linux-amd64
          sudo install skaffold /usr/local/bin && rm skaffold
      - run: make e2e-kind

  minikube:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - uses: actions/setup-python@v7
        with: {python-version-file: .python-version}
      - uses: azure/setup-helm@v5
        with: {version: v4.3.3}
      - name: Install minikube
        run: |
          curl --fail --location --output minikube https://storage.googleapis.com/minikube/releases/v1.39.0/minikube-linux-amd64
          sudo install minikube /usr/local/bin && rm minikube
      - run: make e2e-minikube
