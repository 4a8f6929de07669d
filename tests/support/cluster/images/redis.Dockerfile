# Debian's Redis 8. The original's start script is missing, so a pod that relies on it fails.
FROM localhost/flobc-test/debian:trixie
RUN apt-get update && \
    apt-get install -y --no-install-recommends redis-server && \
    rm -rf /var/lib/apt/lists/*
