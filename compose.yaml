# A whole chain in containers: docker compose up --build --scale trainer=6
# docs/operate/containers.md tells what comes up, what may be chosen and how to look at it.

x-own: &own
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: [/tmp]

x-settings: &settings
  FLOBC_KAFKA: kafka:9092
  FLOBC_LISTEN: 0.0.0.0:7000
  FLOBC_GENESIS: /chain/sealed/genesis
  FLOBC_LOG_LEVEL: ${LOG_LEVEL:-INFO}
  OMP_NUM_THREADS: "1"

x-validator: &validator
  <<: *own
  image: flobc-validator:${TAG:-local}
  build: &learner
    context: .
    dockerfile: services/Dockerfile
    target: validator
    args: &build
      BASE: ${BASE:-python:3.11-slim}
      TORCH: ${TORCH:-cpu}
  environment: &validating
    <<: *settings
    FLOBC_SHARDS: "4"
    FLOBC_INITIAL_MODEL: /chain/sealed/initial
    FLOBC_VALIDATORS: validator-0:7000,validator-1:7000,validator-2:7000,validator-3:7000
  stop_grace_period: 20s

services:
  kafka:
    <<: *own
    image: ${KAFKA_IMAGE:-apache/kafka:4.1.1}
    entrypoint: [sh, /compose/kafka.sh]
    volumes:
      - ./compose:/compose:ro
      - kafka:/var/lib/kafka/data
    stop_grace_period: 60s

  redis:
    <<: *own
    image: ${REDIS_IMAGE:-redis:8.2.2}
    command: [redis-server, --dir, /data, --appendonly, "yes", --appendfsync, everysec, --save, "",
              --rdbcompression, "no", --maxmemory-policy, noeviction, --protected-mode, "no"]
    user: "999:999"
    volumes:
      - redis:/data

  # Makes the chain, once, and ends.
  genesis:
    <<: *validator
    restart: on-failure
    entrypoint: [sh, /compose/genesis.sh]
    environment:
      TASK: ${TASK:-digits}
    volumes:
      - ./compose:/compose:ro
      - chain:/chain
      - operator:/data

  validator-0:
    <<: *validator
    entrypoint: [sh, /compose/node.sh, validator, "0"]
    volumes: ["./compose:/compose:ro", "chain:/chain", "validator-0:/data"]
  validator-1:
    <<: *validator
    entrypoint: [sh, /compose/node.sh, validator, "1"]
    volumes: ["./compose:/compose:ro", "chain:/chain", "validator-1:/data"]
  validator-2:
    <<: *validator
    entrypoint: [sh, /compose/node.sh, validator, "2"]
    volumes: ["./compose:/compose:ro", "chain:/chain", "validator-2:/data"]
  validator-3:
    <<: *validator
    entrypoint: [sh, /compose/node.sh, validator, "3"]
    volumes: ["./compose:/compose:ro", "chain:/chain", "validator-3:/data"]

  # Records the chain in Redis and serves it at LEDGER_PORT of this machine.
  ledger:
    <<: *own
    image: flobc-ledger:${TAG:-local}
    build:
      context: .
      dockerfile: services/Dockerfile
      target: ledger
      args:
        BASE: ${BASE:-python:3.11-slim}
    entrypoint: [sh, /compose/reader.sh, ledger]
    environment:
      <<: *settings
      FLOBC_DATA: /data
      FLOBC_KEEP_BLOCKS: 20000
      FLOBC_REDIS: redis:6379
      FLOBC_VALIDATORS: validator-0:7000,validator-1:7000,validator-2:7000,validator-3:7000
    volumes: ["./compose:/compose:ro", "chain:/chain:ro", "/data"]
    ports: ["127.0.0.1:${LEDGER_PORT:-7100}:7000"]

  # Shows the chain as web pages at EXPLORER_PORT of this machine.
  explorer:
    <<: *own
    image: flobc-explorer:${TAG:-local}
    build:
      context: .
      dockerfile: services/Dockerfile
      target: explorer
      args:
        BASE: ${BASE:-python:3.11-slim}
    entrypoint: [sh, /compose/reader.sh, explorer]
    environment:
      FLOBC_GENESIS: /chain/sealed/genesis
      FLOBC_LEDGERS: ledger:7000
      FLOBC_LISTEN: 0.0.0.0:8080
      FLOBC_LOG_LEVEL: ${LOG_LEVEL:-INFO}
      OMP_NUM_THREADS: "1"
    volumes: ["./compose:/compose:ro", "chain:/chain:ro"]
    ports: ["127.0.0.1:${EXPLORER_PORT:-8080}:8080"]
    stop_grace_period: 15s

  # Any number. The first is in the genesis, the others join by an invitation.
  trainer:
    <<: *own
    image: flobc-trainer:${TAG:-local}
    build:
      context: .
      dockerfile: services/Dockerfile
      target: trainer
      args: *build
    entrypoint: [sh, /compose/node.sh, trainer]
    environment:
      <<: *settings
      FLOBC_SHARDS: ${SHARDS:-10}
      FLOBC_LEDGERS: ledger:7000
      FLOBC_INVITATION: /chain/sealed/invitation
    volumes: ["./compose:/compose:ro", "chain:/chain", "trainers:/data"]
    stop_grace_period: 20s

  # The command line beside the chain: docker compose run --rm flobc verify ledger:7000
  flobc:
    <<: *validator
    restart: "no"
    profiles: [tools]
    entrypoint: [python, -m, flobc.cli.main]
    environment: {}
    volumes: ["chain:/chain:ro"]

volumes:
  chain:
  kafka:
  operator:
  redis:
  trainers:
  validator-0:
  validator-1:
  validator-2:
  validator-3:
