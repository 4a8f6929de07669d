#!/bin/sh
# Give the sites of a federation their rights and byte rates in Kafka, once for all studies. Running it again changes
# nothing.
#
#   KAFKA=kafka:9093 ADMIN=admin.properties SITES="north south west" UPDATE_BYTES=5000000 sh kafka-site-acls.sh
#
# ADMIN is a file of client properties of a super user. Each site is one user with the site's name.
# If the sites have FLOBC_KAFKA_TOPIC_PREFIX, set it here too.
# Kafka's own kafka-acls.sh and kafka-configs.sh must be on the PATH.
set -eu

# A site may write one update in ten seconds, and at least 100 kB/s. UPDATE_BYTES is the size of the largest update: four
# bytes for each parameter. Nodes must read all that is written, so a higher rate makes a flood more expensive for them.
WRITE_BYTES_PER_S=$((${UPDATE_BYTES:-0} / 10))
if [ "$WRITE_BYTES_PER_S" -lt 100000 ]; then WRITE_BYTES_PER_S=100000; fi

for site in $SITES; do
    # No site may delete topics or records, or change how long they are kept.
    kafka-acls.sh --bootstrap-server "$KAFKA" --command-config "$ADMIN" --add --allow-principal "User:$site" \
        --topic "${FLOBC_KAFKA_TOPIC_PREFIX:-}flobc." --resource-pattern-type prefixed \
        --operation Read --operation Write --operation Create --operation DescribeConfigs
    # Ledgers measure how full the brokers' volumes are.
    kafka-acls.sh --bootstrap-server "$KAFKA" --command-config "$ADMIN" --add --allow-principal "User:$site" \
        --cluster --operation Describe
    read_rate="${SITE_BYTES_PER_S:-100000000}"
    kafka-configs.sh --bootstrap-server "$KAFKA" --command-config "$ADMIN" --alter \
        --entity-type users --entity-name "$site" \
        --add-config "producer_byte_rate=$WRITE_BYTES_PER_S,consumer_byte_rate=$read_rate"
done
