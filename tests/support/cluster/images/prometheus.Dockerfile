# Prometheus from its Go module, without its web pages.
FROM localhost/flobc-test/debian:trixie
RUN apt-get update && \
    apt-get install -y --no-install-recommends busybox && \
    rm -rf /var/lib/apt/lists/*
COPY prometheus promtool /usr/bin/
