# Kafka's jars and Debian's Java 21. The original's start scripts are missing, so a pod that relies on them fails.
FROM localhost/flobc-test/debian:trixie
RUN apt-get update && \
    apt-get install -y --no-install-recommends busybox openjdk-21-jre-headless && \
    rm -rf /var/lib/apt/lists/* /usr/bin/java && \
    mkdir /opt/java && ln -s /usr/lib/jvm/java-21-openjdk-* /opt/java/openjdk
COPY libs /opt/kafka/libs
