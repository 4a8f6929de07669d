#!/bin/sh
# Give the users of one chain their rights and byte rates in Kafka. Running it again changes nothing.
#
#   KAFKA=kafka:9093 ADMIN=admin.properties CHAIN=0123456789abcdef \
#   TRAINERS="trainer-0 trainer-1" VALIDATORS="validator-0 validator-1" LEDGERS="ledger-0" OPERATORS="" \
#   KEEPERS="ledger-0" ARCHIVERS="" UPDATE_BYTES=5000000 \
#   sh kafka-acls.sh
#
# ADMIN is a file of client properties of a super user; CHAIN the first 16 digits of the chain id (flobc status).
# If the nodes have FLOBC_KAFKA_TOPIC_PREFIX, set it here too.
# Kafka's own kafka-acls.sh and kafka-configs.sh must be on the PATH.
set -eu

LOG="${FLOBC_KAFKA_TOPIC_PREFIX:-}flobc.$CHAIN.log"
UPDATES="${FLOBC_KAFKA_TOPIC_PREFIX:-}flobc.$CHAIN.updates"

# A user may write one update in ten seconds, and at least 100 kB/s. UPDATE_BYTES is the size of an update at most: four
# bytes for each parameter. Nodes must read all that is written, so a higher rate makes a flood more expensive for them.
WRITE_BYTES_PER_S=$((${UPDATE_BYTES:-0} / 10))
if [ "$WRITE_BYTES_PER_S" -lt 100000 ]; then WRITE_BYTES_PER_S=100000; fi

# The rates for reading.
TRAINER_BYTES_PER_S="${TRAINER_BYTES_PER_S:-10000000}"
VALIDATOR_BYTES_PER_S="${VALIDATOR_BYTES_PER_S:-100000000}"

allow() { # TOPIC OPERATIONS USERS
    topic="$1" operations="$2" users="$3"
    if [ -z "$users" ]; then return; fi
    set --
    for operation in $operations; do set -- "$@" --operation "$operation"; done
    for user in $users; do set -- "$@" --allow-principal "User:$user"; done
    kafka-acls.sh --bootstrap-server "$KAFKA" --command-config "$ADMIN" --add --topic "$topic" "$@"
}

limit() { # READ_BYTES_PER_S USERS
    for user in $2; do
        kafka-configs.sh --bootstrap-server "$KAFKA" --command-config "$ADMIN" --alter \
            --entity-type users --entity-name "$user" \
            --add-config "producer_byte_rate=$WRITE_BYTES_PER_S,consumer_byte_rate=$1"
    done
}

# Only validators write the log and create the topics. No user may change how long a topic keeps its records.
allow "$LOG" "Read Write Create DescribeConfigs" "$VALIDATORS"
allow "$UPDATES" "Read Create DescribeConfigs" "$VALIDATORS"
allow "$UPDATES" "Read Write DescribeConfigs" "$TRAINERS"
allow "$LOG" "Read DescribeConfigs" "$LEDGERS"
# These ledgers may delete old records of the log (FLOBC_KEEP_BLOCKS), and so also all others. Name only ledgers of the
# organisation that runs Kafka.
allow "$LOG" "Delete" "${KEEPERS:-}"
# Users who archive updates as well (flobc chain archive --payloads). Without this option, a ledger's rights are enough.
allow "$UPDATES" "Read" "${ARCHIVERS:-}"
allow "$UPDATES" "Write" "$OPERATORS"

# Ledgers measure how full the brokers' volumes are.
for user in $LEDGERS; do
    kafka-acls.sh --bootstrap-server "$KAFKA" --command-config "$ADMIN" --add --cluster --operation Describe \
        --allow-principal "User:$user"
done

limit "$TRAINER_BYTES_PER_S" "$TRAINERS $OPERATORS"
limit "$VALIDATOR_BYTES_PER_S" "$VALIDATORS $LEDGERS"
