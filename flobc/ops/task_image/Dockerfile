# The image of one task, for trainers, validators and the genesis Job. `flobc ops build-image` prepares the context.
ARG TRAINER=flobc-trainer:0
ARG VALIDATOR=flobc-validator:0

FROM ${VALIDATOR} AS validator

# Only the new packages leave this stage, so the image shares torch and all other layers with FLoBC's images.
FROM ${TRAINER} AS installer
# hadolint ignore=DL3002
USER 0:0
ARG PIP_INDEX_URL
ARG PIP_EXTRA_INDEX_URL
COPY requirements.txt /build/
RUN pip install --disable-pip-version-check --no-cache-dir --no-warn-script-location --root-user-action ignore \
      --prefix /build/prefix -r /build/requirements.txt && \
    mkdir /opt/task-packages && \
    for folder in /build/prefix/lib/python*/site-packages; do \
      if [ -d "$folder" ]; then cp -a "$folder/." /opt/task-packages; fi; \
    done && \
    if [ -d /build/prefix/bin ]; then cp -a /build/prefix/bin /opt/task-packages; fi

FROM ${TRAINER} AS packages
COPY --from=installer /opt/task-packages /opt/task-packages
COPY --from=validator /app/flobc_validator /app/flobc_validator
# PYTHONSAFEPATH: a file of the task must not replace a library with the same name.
ENV PYTHONPATH=/opt/task-packages:${PYTHONPATH} \
    PATH=${PATH}:/opt/task-packages/bin \
    PYTHONSAFEPATH=1 \
    HF_HUB_CACHE=/weights/huggingface \
    HF_HUB_DISABLE_PROGRESS_BARS=1 \
    TORCH_HOME=/weights/torch
WORKDIR /task

# The code comes last, because it changes most often.
FROM packages AS task
COPY weights /weights
COPY task /task
ENV HF_HUB_OFFLINE=1
LABEL org.opencontainers.image.title="flobc-task" \
      org.opencontainers.image.description="A task with its packages and weights, for trainers and validators."
