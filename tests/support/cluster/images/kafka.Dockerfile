# Kafka's jars and Debian's Java 25. The original's start scripts are missing, so a pod that relies on them fails.
FROM localhost/flobc-test/debian:trixie
RUN apt-get update && \
    apt-get install -y --no-install-recommends busybox openjdk-25-jre-headless && \
    rm -rf /var/lib/apt/lists/* /usr/bin/java && \
    mkdir /opt/java && ln -s /usr/lib/jvm/java-25-openjdk-* /opt/java/openjdk
COPY libs /opt/kafka/libs
