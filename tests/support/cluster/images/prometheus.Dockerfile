# Debian's Prometheus 2.
FROM localhost/flobc-test/debian:trixie
RUN apt-get update && \
    apt-get install -y --no-install-recommends busybox prometheus promtool && \
    rm -rf /var/lib/apt/lists/*
