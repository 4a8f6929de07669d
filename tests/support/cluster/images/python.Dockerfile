# conda-forge's Python in /usr/local. Like the original, it uses Debian's libraries, and the image has no others.
FROM localhost/flobc-test/debian:trixie
RUN apt-get update && \
    apt-get install -y --no-install-recommends ca-certificates netbase tzdata \
        libexpat1 libffi8 libncursesw6 libreadline8t64 libsqlite3-0 libzstd1 && \
    rm -rf /var/lib/apt/lists/*
COPY python3.14 /usr/local/bin/
COPY library /usr/local/lib/python3.14
COPY headers /usr/local/include/python3.14
RUN ln -s python3.14 /usr/local/bin/python3 && ln -s python3 /usr/local/bin/python && \
    PYTHONDONTWRITEBYTECODE=1 python -m ensurepip --default-pip && find /usr/local -name '*.pyc' -delete
# The certificates that this machine trusts, so that pip reaches what pip reaches here.
COPY ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
ENV LANG=C.UTF-8 PIP_CERT=/etc/ssl/certs/ca-certificates.crt SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
