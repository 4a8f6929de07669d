#!/bin/sh
# kafka-python 3.0.12, Apache Kafka 4.1.1: `describe_configs` returns no settings, and raises nothing, if the broker refuses.
#
# The broker's answer has an error code for each resource, and the library drops it. So a user without the right
# DescribeConfigs sees the same as for a topic that does not exist. Workaround: take an empty result for "not told",
# because every real topic has settings.
#
# Needs Java 17 and Maven. Seen:
#   with the right: retention.ms 60000
#   without the right: {}
#   no such topic: {}
set -eu
folder=$(mktemp -d)
broker=
trap '[ -z "$broker" ] || kill -9 "$broker"; rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile kafka-python==3.0.12
cat >pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion><groupId>finding</groupId><artifactId>broker</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.1.1</version></dependency>
  </dependencies>
</project>
XML
mvn -q -B dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory=libs
cat >server.properties <<PROPERTIES
process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers=127.0.0.1:29193
listeners=PLAINTEXT://127.0.0.1:29192,CONTROLLER://127.0.0.1:29193
controller.listener.names=CONTROLLER
log.dirs=$folder/data
auto.create.topics.enable=false
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
allow.everyone.if.no.acl.found=true
PROPERTIES
java -cp 'libs/*' kafka.tools.StorageTool format --standalone -t AAAAAAAAAAAAAAAAAAAAQQ -c server.properties >log 2>&1
java -Xmx256m -XX:TieredStopAtLevel=1 -cp 'libs/*' kafka.Kafka server.properties >>log 2>&1 &
broker=$!
venv/bin/python - >seen <<'PYTHON'
import socket
import time

from kafka import admin

for _ in range(300):
    with socket.socket() as probe:
        if probe.connect_ex(("127.0.0.1", 29192)) == 0:
            break
    time.sleep(1)
client = admin.KafkaAdminClient(bootstrap_servers="127.0.0.1:29192")


def describe(topic):
    return client.describe_configs([admin.ConfigResource("topic", topic)], config_filter="all")["topic"][topic]


def wait_until(is_so):
    """The broker learns of a change a moment after its controller."""
    for _ in range(60):
        if is_so():
            return
        time.sleep(0.5)


client.create_topics({"orders": {"num_partitions": 1, "replication_factor": 1, "configs": {"retention.ms": "60000"}}})
wait_until(lambda: describe("orders"))
print("with the right: retention.ms", describe("orders")["retention.ms"]["value"])
topic = admin.ResourcePattern(admin.ResourceType.TOPIC, "orders")
client.create_acls([admin.ACL("User:ANONYMOUS", "*", admin.ACLOperation.READ, admin.ACLPermissionType.ALLOW, topic)])
wait_until(lambda: not describe("orders"))
assert "orders" in client.list_topics()
print("without the right:", describe("orders"))
print("no such topic:", describe("missing"))
PYTHON
cat seen
printf '%s\n' 'with the right: retention.ms 60000' 'without the right: {}' 'no such topic: {}' | diff - seen
