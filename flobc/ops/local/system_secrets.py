"""The secrets of a system on one machine: where they lie, and how its services and its owner's commands get them."""

from pathlib import Path

from flobc.adapters.filesystem.atomic_files import make_private
from flobc.adapters.grpc import TlsSettings
from flobc.adapters.kafka.connection import BUNDLED_USER
from flobc.chain.local_system_directory import ARCHIVE, SystemPlan, get_process, get_server
from flobc.host.own_servers import register_server
from flobc.ops.generated_secrets import PASSWORD, ensure_password, generate_certificate, write_private_folder
from flobc.runtime.settings import ExplorerSettings, LedgerSettings, ProgramSettings, ServiceSettings, build_variables

_TLS = "tls"
_EXPLORER = "nodes/explorer-0"


def has_secrets(root: Path) -> bool:
    """Return whether a system's services start with secrets."""
    return (root / _TLS).is_dir()


def create_secrets(root: Path, plan: SystemPlan) -> None:
    """Generate the certificate of a system's services. Servers and explorer get their passwords when they start."""
    # Closed ports would be of no use while other users can read the models from the disk.
    for name in ("nodes", "initial", "best", *([ARCHIVE] if plan.keep_blocks else [])):
        make_private(root / name).chmod(0o700)
    write_private_folder(root / _TLS, generate_certificate())


def ensure_explorer_password(root: Path) -> str:
    """Return the password of a system's explorer. Generate it if there is none."""
    return ensure_password(root / _EXPLORER)


def register_system(root: Path, plan: SystemPlan) -> None:
    """Let this user's programs log in wherever they are given one of the system's addresses."""
    if not has_secrets(root):
        return

    # Kafka and Redis run longest. So a client that waits for a stopped service also finds the secret.
    pid_files = [get_server(root, name).pid_file for name in ("kafka", "redis")]
    if (root / "kafka" / PASSWORD).exists():
        register_server("kafka", plan.kafka, root / "kafka" / PASSWORD, pid_files)
    register_server("redis", plan.redis, root / "redis" / PASSWORD, pid_files)

    for role, addresses in (("ledger", plan.ledgers), ("validator", plan.validators)):
        for index, address in enumerate(addresses):
            register_server("grpc", address, root / _TLS, [*pid_files, get_process(root, role, index).pid_file])


def build_access_variables(root: Path, role: str) -> dict[str, str]:
    """Return a service's variables for authentication. They name files, and hold no secret."""
    if not has_secrets(root):  # the servers are someone else's
        return {}

    tls = TlsSettings.from_folder(root / _TLS)
    variables = build_variables(ProgramSettings, grpc_ca=tls.ca, grpc_certificate=tls.certificate, grpc_key=tls.key)
    # An empty variable hides one of the user's, which is meant for another server.
    if role == "explorer":
        variables |= build_variables(ExplorerSettings, web_password_file=root / _EXPLORER / PASSWORD)
    elif role != "tracker" and (root / "kafka" / PASSWORD).exists():
        variables |= build_variables(
            ServiceSettings,
            kafka_security="sasl_plaintext",
            kafka_sasl_mechanism="PLAIN",
            kafka_user=BUNDLED_USER,
            kafka_password="",
            kafka_password_file=root / "kafka" / PASSWORD,
        )
    if role == "ledger":
        password_file = root / "redis" / PASSWORD
        variables |= build_variables(
            LedgerSettings, redis_user="", redis_password="", redis_password_file=password_file
        )
    return variables
