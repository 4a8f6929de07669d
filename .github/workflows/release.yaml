# A tag such as v3.0.0 releases the images, the Helm charts and the Python package of this version (docs/development/releases.md).
name: release
on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]
permissions: {}
defaults:
  run: {shell: bash} # with pipefail, so that a pipe does not hide a failure
env:
  REGISTRY: ${{ vars.REGISTRY }} # a variable of the repository: the host of its container registry

jobs:
  check:
    runs-on: ubuntu-latest
    permissions: {contents: read}
    outputs:
      version: ${{ steps.names.outputs.version }}
      registry: ${{ steps.names.outputs.registry }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with: {python-version-file: .python-version}
      - id: names
        run: python tools/release.py describe "$GITHUB_REF_NAME" "${REGISTRY:?set this variable of the repository}/$GITHUB_REPOSITORY_OWNER" >> "$GITHUB_OUTPUT"
      - run: make check
      - run: make test ARGS="tests/unit tests/property"
      - run: make test-base ARGS="--out dist"
      - uses: actions/upload-artifact@v7
        with: {name: dist, path: dist, if-no-files-found: error}

  images:
    needs: check
    runs-on: ubuntu-latest
    permissions: {contents: read, packages: write, id-token: write, attestations: write}
    strategy:
      matrix:
        role: [ledger, explorer, validator, trainer, site]
        suffix: [""] # with it, the next lines add images; without it, they would change three of the five
        include:
          - {role: validator, suffix: -cuda}
          - {role: trainer, suffix: -cuda}
          - {role: site, suffix: -cuda}
    env:
      IMAGE: ${{ needs.check.outputs.registry }}/flobc-${{ matrix.role }}
    steps:
      - uses: actions/checkout@v7
      - uses: docker/setup-qemu-action@v4
      - uses: docker/setup-buildx-action@v4
      - uses: docker/login-action@v4
        with:
          registry: ${{ env.REGISTRY }}
          username: ${{ github.actor }}
          password: ${{ secrets.GITHUB_TOKEN }}
      - id: build
        uses: docker/build-push-action@v7
        with:
          context: .
          file: services/Dockerfile
          target: ${{ matrix.role }}
          platforms: ${{ matrix.suffix && 'linux/amd64' || 'linux/amd64,linux/arm64' }}
          build-args: |
            TORCH=${{ matrix.suffix && 'locked' || 'cpu' }}
            VERSION=${{ needs.check.outputs.version }}
            REVISION=${{ github.sha }}
          tags: ${{ env.IMAGE }}:${{ needs.check.outputs.version }}${{ matrix.suffix }}
          push: true
          sbom: true
      - uses: actions/attest-build-provenance@v4
        with:
          subject-name: ${{ env.IMAGE }}
          subject-digest: ${{ steps.build.outputs.digest }}
          push-to-registry: true
          create-storage-record: false

  chart:
    needs: [check, images]
    runs-on: ubuntu-latest
    permissions: {contents: read, packages: write, id-token: write, attestations: write}
    strategy:
      matrix:
        chart: [flobc, flobc-site]
    env:
      IMAGES: ${{ needs.check.outputs.registry }}
    steps:
      - uses: actions/checkout@v7
      - uses: azure/setup-helm@v5
      - run: python3 tools/release.py set-registry "$IMAGES"
      - run: helm package charts/${{ matrix.chart }}
      - run: helm registry login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
        env: {TOKEN: "${{ secrets.GITHUB_TOKEN }}"}
      - id: push
        run: |
          helm push flobc-*.tgz "oci://$IMAGES/charts" 2>&1 | tee pushed
          sed -n 's/^Digest: /digest=/p' pushed >> "$GITHUB_OUTPUT"
      - uses: docker/login-action@v4
        with:
          registry: ${{ env.REGISTRY }}
          username: ${{ github.actor }}
          password: ${{ secrets.GITHUB_TOKEN }}
      - uses: actions/attest-build-provenance@v4
        with:
          subject-name: ${{ env.IMAGES }}/charts/${{ matrix.chart }}
          subject-digest: ${{ steps.push.outputs.digest }}
          push-to-registry: true
          create-storage-record: false

  package:
    needs: [check, chart] # a published version of the package cannot be replaced, so it comes last
    runs-on: ubuntu-latest
    # The package index accepts uploads of this workflow and environment (trusted publishing), so there is no password.
    environment: pypi
    permissions: {contents: read, id-token: write}
    steps:
      - uses: actions/download-artifact@v8 # the files that make test-base has tested
        with: {name: dist, path: dist}
      - uses: pypa/gh-action-pypi-publish@release/v1
