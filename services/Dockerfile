# The images of all services. Build one from the repository's root:
#   docker build -f services/Dockerfile --target trainer -t flobc-trainer .
# docs/operate/task-image.md explains the build arguments.
# The targets without torch come first, because a builder without BuildKit builds every stage before its target.
ARG BASE=python:3.14-slim

# uv installs extras of pyproject.toml into /opt/venv, with the versions and hashes of the lock file.
# uv itself stays in this stage.
FROM ${BASE} AS installer
# Optional mirror of the package index.
ARG PIP_INDEX_URL
WORKDIR /build
COPY requirements/uv.txt ./
RUN python -m venv /opt/venv && \
    pip install --disable-pip-version-check --no-cache-dir --require-hashes -r uv.txt
COPY pyproject.toml requirements/lock.txt requirements/torch.txt ./
# The packages of torch.txt are excluded, because they get a layer of their own.
ENV VIRTUAL_ENV=/opt/venv \
    UV_CONSTRAINT=lock.txt \
    UV_REQUIRE_HASHES=1 \
    UV_EXCLUDE=torch.txt \
    UV_COMPILE_BYTECODE=1 \
    UV_NO_CACHE=1 \
    UV_SYSTEM_CERTS=1 \
    UV_DEFAULT_INDEX=${PIP_INDEX_URL}

FROM ${BASE} AS library
COPY LICENSE /app/
COPY flobc /app/flobc
# Compile here, because containers write no bytecode. Hash-based files make the build reproducible.
# Python checks the hashes, because skaffold dev replaces source files.
RUN python -m compileall -q --invalidation-mode checked-hash /app/flobc
# Messages name these pages. The symbolic links in flobc/package_data lead to them.
COPY docs /app/docs
COPY spec /app/spec

FROM ${BASE} AS runtime
# Python's official images have no bytecode, so every process would compile the standard library for about a second.
RUN python -m compileall -q --invalidation-mode unchecked-hash -x '/(site-packages|tests?)/' \
      "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
# A new volume gets the mode of the folder that it is mounted on. As in /tmp, every user id may write there.
RUN groupadd --gid 10001 flobc && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /tmp flobc && \
    install --directory --mode 1777 /data /chain && \
    printf '#!/bin/sh\nexec python -m flobc.cli.main "$@"\n' > /usr/local/bin/flobc && chmod 755 /usr/local/bin/flobc
# Files outside the data volume are written to /tmp, so the root file system can be read-only.
# torch asks for the user's name, and finds none for an id that the platform has assigned.
ENV PATH=/opt/venv/bin:$PATH \
    PYTHONPATH=/app \
    PYTHONUNBUFFERED=1 \
    PYTHONDONTWRITEBYTECODE=1 \
    HOME=/tmp \
    USER=flobc
WORKDIR /app
USER 10001:10001
LABEL org.opencontainers.image.licenses="Apache-2.0"

# The chart's Jobs run in this image and in the validator's, so both have the Kubernetes client.
FROM installer AS ledger-packages
RUN uv pip install -r pyproject.toml --extra kubernetes --extra s3 --extra services --extra tracing

# Otherwise every new container would compile the same kernels. A node chooses those of its processor when it starts.
FROM ledger-packages AS kernels
COPY --from=library /app/flobc /app/flobc
ENV PYTHONPATH=/app XDG_CACHE_HOME=/usr/local/share NUMBA_CPU_FEATURES=""
RUN levels="$(/opt/venv/bin/python -m flobc.host.processor_levels)" && \
    for level in $levels; do \
      NUMBA_CPU_NAME="$level" /opt/venv/bin/python -m flobc.ops.compile_kernels || exit 1; \
    done && \
    chmod -R a+rX /usr/local/share/flobc

FROM runtime AS ledger
COPY --from=ledger-packages /opt/venv /opt/venv
COPY --from=library /app /app
COPY --from=kernels /usr/local/share/flobc /usr/local/share/flobc
COPY services/ledger/flobc_ledger /app/flobc_ledger
ARG VERSION=0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="flobc-ledger" \
      org.opencontainers.image.description="Records certified blocks in Redis and serves them over gRPC." \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
ENTRYPOINT ["python", "-m", "flobc_ledger"]

FROM installer AS explorer-packages
RUN uv pip install -r pyproject.toml --extra explorer --extra services

FROM runtime AS explorer
COPY --from=explorer-packages /opt/venv /opt/venv
COPY --from=library /app /app
COPY services/explorer/flobc_explorer /app/flobc_explorer
ARG VERSION=0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="flobc-explorer" \
      org.opencontainers.image.description="Shows a chain and its training as web pages, from the data of ledgers." \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
ENTRYPOINT ["python", "-m", "flobc_explorer"]

FROM ${BASE} AS torch
ARG PIP_INDEX_URL
# cpu: the small wheel from TORCH_INDEX in the locked version. locked: the ordinary wheel with CUDA, checked by hash.
ARG TORCH=cpu
ARG TORCH_INDEX=https://download.pytorch.org/whl/cpu
COPY requirements/torch.txt /build/
# pip writes the path of its Python into programs such as torchrun, and these need the packages of /opt/venv.
RUN python -m venv /opt/venv
# Both branches pin the version.
# hadolint ignore=DL3013
RUN if [ "$TORCH" = locked ]; then \
      set -- --require-hashes -r /build/torch.txt; \
    else \
      set -- --index-url "$TORCH_INDEX" \
        "torch==$(sed -n 's/^torch==\([0-9.]*\).*/\1/p' /build/torch.txt)+cpu"; \
    fi && \
    /opt/venv/bin/pip install --disable-pip-version-check --no-cache-dir --no-deps --target /opt/torch "$@"

# Excluding torch also excludes what only torch needs, such as sympy. Its wheel lists these packages.
FROM installer AS torch-installer
COPY --from=torch /opt/torch/torch-*.dist-info/METADATA ./
RUN sed -n 's/^Requires-Dist: //p' METADATA > torch-needs.in && \
    uv pip compile --quiet torch-needs.in --output-file torch-needs.txt

FROM torch-installer AS learner-packages
RUN uv pip install -r torch-needs.txt -r pyproject.toml \
      --extra data --extra kubernetes --extra services --extra torch --extra tracing

# The layers of all images that train. Large layers that rarely change come first.
FROM runtime AS torch-runtime
USER 0:0
# torch.compile calls a compiler while it runs, for CPUs and for GPUs.
# hadolint ignore=DL3008
RUN command -v g++ || { apt-get update && apt-get install -y --no-install-recommends g++ && rm -rf /var/lib/apt/lists/*; }
USER 10001:10001
COPY --from=torch /opt/torch /opt/torch
# GKE mounts the GPU's driver in /usr/local/nvidia, and tells no one.
ENV PYTHONPATH=/app:/opt/torch \
    PATH=$PATH:/opt/torch/bin:/usr/local/nvidia/bin \
    LD_LIBRARY_PATH=/usr/local/nvidia/lib64

FROM torch-runtime AS learner
COPY --from=learner-packages /opt/venv /opt/venv
COPY --from=library /app /app
COPY --from=kernels /usr/local/share/flobc /usr/local/share/flobc

FROM learner AS validator
COPY services/validator/flobc_validator /app/flobc_validator
ARG VERSION=0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="flobc-validator" \
      org.opencontainers.image.description="Scores updates on its own shard, votes, aggregates and seals." \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
ENTRYPOINT ["python", "-m", "flobc_validator"]

FROM learner AS trainer
COPY services/trainer/flobc_trainer /app/flobc_trainer
ARG VERSION=0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="flobc-trainer" \
      org.opencontainers.image.description="Follows a chain, trains on its own shard and publishes signed updates." \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
ENTRYPOINT ["python", "-m", "flobc_trainer"]

FROM torch-installer AS site-packages
RUN uv pip install -r torch-needs.txt -r pyproject.toml \
      --extra data --extra explorer --extra kubernetes --extra results --extra services --extra torch --extra tracing

# A site and its studies, each of which runs all four programs in one pod.
FROM torch-runtime AS site
COPY --from=site-packages /opt/venv /opt/venv
COPY --from=library /app /app
COPY --from=kernels /usr/local/share/flobc /usr/local/share/flobc
COPY services/ledger/flobc_ledger /app/flobc_ledger
COPY services/explorer/flobc_explorer /app/flobc_explorer
COPY services/validator/flobc_validator /app/flobc_validator
COPY services/trainer/flobc_trainer /app/flobc_trainer
COPY services/site/flobc_site /app/flobc_site
ARG VERSION=0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="flobc-site" \
      org.opencontainers.image.description="Answers a federation's proposals, and runs the studies it consents to." \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
ENTRYPOINT ["python", "-m", "flobc_site.pod"]
