"""The Grafana dashboard about the services: availability, request rate, errors and duration (RED), and resources."""

from tools.dashboards.layout import (
    CHAIN,
    HALF,
    PER_SECOND,
    VALIDATORS_ONLY,
    Dashboard,
    Limit,
    Panel,
    Query,
    Row,
    increase,
    pick,
    quantile,
    rate,
)

_ROLES = 'job=~"trainer|validator|ledger"'
_PROCESSES = 'job=~"trainer|validator|ledger|explorer"'
_ENDED = 'method!="Ledger/Follow"'

AVAILABILITY = Row(
    "Availability",
    Panel(
        "Up",
        "1 for every service that Prometheus knows.",
        Query(pick("up", _ROLES), "{{job}} {{instance}}"),
        limit=Limit("TargetDown", 1, below=True),
    ),
    Panel(
        "Ready",
        "1 for every service, shortly after its start.",
        Query(pick("flobc_ready"), "{{job}} {{instance}}"),
        limit=Limit("NotReady", 1, below=True),
    ),
    Panel(
        "Nodes that cannot take part",
        "Normally 0. The node's log says why it cannot take part.",
        Query(pick("flobc_nodes_hindered"), "{{job}} {{instance}}"),
        limit=Limit("NodeHindered", 1),
    ),
    Panel(
        "Validators without common examples",
        "Normally 0. The validator's log says why it lacks or refuses them. The model may then tolerate no liar.",
        Query(pick("flobc_common_examples_unused"), "{{job}} {{instance}}"),
    ),
    Panel(
        "Restarts after failures",
        "Normally 0. Scaling and upgrades reset it. The alert needs more than three within 30 minutes.",
        Query(pick("flobc_restarts"), "{{job}} {{instance}}"),
        limit=Limit("ServiceRestarting", 3),
    ),
    Panel(
        "Days until certificates expire",
        "Empty without TLS. It rises when a certificate is renewed.",
        Query(
            f"min by ({CHAIN}, job, setting) ({pick('flobc_certificate_expiry_timestamp_seconds')} - time()) / 86400",
            "{{job}} {{setting}}",
        ),
        limit=Limit("CertificateExpiresSoon", 14, below=True),
    ),
)
CALLS = Row(
    "Calls",
    Panel(
        "Calls by method",
        "Once per block, trainers fetch its state and step from a ledger, and ledgers its step from a validator.",
        Query(f"sum by ({CHAIN}, method) ({rate('flobc_grpc_requests_total')})", "{{method}}"),
        unit="reqps",
        kind="stack",
    ),
    Panel(
        "Calls by status",
        "Normally OK, and CANCELLED when followers disconnect. NOT_FOUND: the client asked too early, or asked the "
        "wrong node.",
        Query(f"sum by ({CHAIN}, code) ({rate('flobc_grpc_requests_total')})", "{{code}}"),
        unit="reqps",
        kind="stack",
    ),
    Panel(
        "Share of errors",
        "Normally 0. NOT_FOUND does not count as an error.",
        Query(pick("flobc:grpc_errors:ratio5m"), "{{job}}"),
        unit="percentunit",
        limit=Limit("GrpcErrors", 0.05),
    ),
    Panel(
        "95th percentile by method",
        "Normally milliseconds; large models take longer. Follow is not included, because it is a long-lived stream.",
        Query(quantile(0.95, "flobc_grpc_request_seconds", "method", matchers=(_ENDED,)), "{{method}}"),
        unit="s",
    ),
    Panel(
        "Median by method",
        "Normally one or two milliseconds for heads, blocks and proofs.",
        Query(quantile(0.5, "flobc_grpc_request_seconds", "method", matchers=(_ENDED,)), "{{method}}"),
        unit="s",
    ),
    Panel(
        "Open calls",
        "Ledger/Follow has one call for each trainer process and each other follower. Other methods are at 0 most of "
        "the time.",
        Query(f"sum by ({CHAIN}, method) ({pick('flobc_grpc_requests_open')})", "{{method}}"),
    ),
    Panel(
        "Servers that clients have left",
        "Each service counts a ledger or validator once a minute while it uses the others instead. Honest servers "
        "sometimes lack data (missing).",
        Query(f"sum by ({CHAIN}, server, fault) ({increase('flobc_grpc_servers_left_total')})", "{{server}} {{fault}}"),
    ),
)
WORK = Row(
    "Work",
    Panel(
        "Jobs of workers, 95th percentile",
        "train: local training. score, aggregate: a validator's computations. record: a ledger's writes to Redis.",
        Query(quantile(0.95, "flobc_job_seconds", "work"), "{{work}}"),
        unit="s",
    ),
    Panel(
        "Jobs",
        "Normally one job per round and service, but several jobs of the kind score.",
        Query(f"sum by ({CHAIN}, work) ({rate('flobc_job_seconds_count')})", "{{work}}"),
        unit=PER_SECOND,
    ),
    Panel(
        "Failed jobs",
        "Normally 0, except shortly after a start or a server's failure. Services retry failed jobs.",
        Query(f"sum by ({CHAIN}, work) ({rate('flobc_job_failures_total')})", "{{work}}"),
        unit=PER_SECOND,
    ),
)
PAGES = Row(
    "Explorer",
    Panel(
        "Requests by page",
        "Depends on the number of viewers. This row is empty if no explorer runs.",
        Query(f"sum by ({CHAIN}, page) ({rate('flobc_web_requests_total')})", "{{page}}"),
        unit="reqps",
        kind="stack",
    ),
    Panel(
        "Requests by status",
        "Normally 200, and 303 for searches. 404: no such page. 502, 503: invalid or no data from ledgers.",
        Query(f"sum by ({CHAIN}, status) ({rate('flobc_web_requests_total')})", "{{status}}"),
        unit="reqps",
        kind="stack",
    ),
    Panel(
        "95th percentile by page",
        "Normally tens of milliseconds. Pages that ask a ledger, and CSV files of a long chain, take longer.",
        Query(quantile(0.95, "flobc_web_request_seconds", "page"), "{{page}}"),
        unit="s",
    ),
    Panel(
        "Live viewers",
        "Browsers that show the overview.",
        Query(f"sum by ({CHAIN}, instance) ({pick('flobc_web_viewers')})", "{{instance}}"),
    ),
    Panel(
        "Blocks behind",
        "Normally 0 or 1. More after a start without an index, until the whole chain is indexed.",
        Query(pick("flobc_web_blocks_behind"), "{{instance}}"),
    ),
    Panel(
        "Verifications",
        "By result. holds: valid. unreachable: no ledger answered. broken: a ledger serves invalid data.",
        Query(f"sum by ({CHAIN}, result) ({increase('flobc_web_verifications_total')})", "{{result}}"),
    ),
)
USE = Row(
    "Resources",
    Panel(
        "CPU by role",
        "Cores in use. Trainers use the most. The next panel shows the validators' scoring processes.",
        Query(f"sum by ({CHAIN}, job) ({rate('process_cpu_seconds_total', _PROCESSES)})", "{{job}}"),
        kind="stack",
    ),
    Panel(
        "CPU of scoring processes",
        "Cores in use. If this is near the number of scoring processes, scoring is the bottleneck.",
        Query(rate("flobc_workers_cpu_seconds_total", VALIDATORS_ONLY), "{{instance}}"),
        kind="stack",
    ),
    Panel(
        "Memory by service",
        "Normally constant after the first rounds. The validators' scoring processes are not included.",
        Query(pick("process_resident_memory_bytes", _PROCESSES), "{{job}} {{instance}}"),
        unit="bytes",
    ),
    Panel(
        "Memory of scoring processes",
        "Normally constant after the first rounds.",
        Query(pick("flobc_workers_resident_bytes", VALIDATORS_ONLY), "{{instance}}"),
        unit="bytes",
        width=HALF,
    ),
    Panel(
        "Open files",
        "Normally constant: connections and a few files.",
        Query(pick("process_open_fds", _PROCESSES), "{{job}} {{instance}}"),
        width=HALF,
    ),
)
DASHBOARD = Dashboard(
    "flobc-services",
    "FLoBC: services RED",
    "Rates, errors and durations of calls and jobs, and the resources of processes.",
    (AVAILABILITY, CALLS, WORK, PAGES, USE),
)
