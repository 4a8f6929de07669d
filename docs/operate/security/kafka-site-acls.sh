#!/bin/sh
# Give the sites of a federation their rights and byte rates in Kafka, once for all studies. Running it again changes
# nothing.
#
#   KAFKA=kafka:9093 ADMIN=admin.properties SITES="north south west" sh kafka-site-acls.sh
#
# ADMIN is a file of client properties of a super user. Each site is one user with the site's name.
# If the sites have FLOBC_KAFKA_TOPIC_PREFIX, set it here too.
# Kafka's own kafka-acls.sh and kafka-configs.sh must be on the PATH.
set -eu

for site in $SITES; do
    # No site may delete topics or records, or change how long they are kept.
    kafka-acls.sh --bootstrap-server "$KAFKA" --command-config "$ADMIN" --add --allow-principal "User:$site" \
        --topic "${FLOBC_KAFKA_TOPIC_PREFIX:-}flobc." --resource-pattern-type prefixed \
        --operation Read --operation Write --operation Create --operation DescribeConfigs
    # Ledgers measure how full the brokers' volumes are.
    kafka-acls.sh --bootstrap-server "$KAFKA" --command-config "$ADMIN" --add --allow-principal "User:$site" \
        --cluster --operation Describe
    rate="${SITE_BYTES_PER_S:-100000000}"
    kafka-configs.sh --bootstrap-server "$KAFKA" --command-config "$ADMIN" --alter \
        --entity-type users --entity-name "$site" --add-config "producer_byte_rate=$rate,consumer_byte_rate=$rate"
done
