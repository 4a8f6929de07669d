"""How commands that read a chain find it: by PATH (a directory, an export, or ledgers), or by ``--release``."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import click

from flobc.chain.annotations import Annotations
from flobc.chain.archived_chain import join_archive
from flobc.chain.genesis_file import load_genesis_file
from flobc.chain.local_system_directory import is_served, is_system_directory
from flobc.chain.locations import open_location, parse_ledgers
from flobc.chain.model_folder import CHAIN, FOLDS, is_study_folder
from flobc.chain.readers import ChainReader, open_chain
from flobc.cli.click_extensions import argument, bundle, option, stack
from flobc.cli.release_location import ReleaseLocation, declare_release_options
from flobc.cli.run_directories import find_newest_run
from flobc.cli.shared_options import ANY_PATH, FILE, PATH
from flobc.config.value_types import expand_path, text
from flobc.errors import UsageError
from flobc.learning.user_code.plugins import allow_rules
from flobc.protocol.genesis import Genesis

if TYPE_CHECKING:
    from flobc.adapters.grpc import TlsSettings
    from flobc.adapters.kafka import KafkaSettings

# The clients of ledgers are imported where they are used, because most chains are read from files.

_TLS_FLAGS = ("--tls-ca", "--tls-certificate", "--tls-key")


@dataclass(frozen=True)
class ChainLocation:
    """Where the user says that a chain is. Without ``path_argument`` and ``release``, it is the newest run.

    The chain of a release is read from its ledgers, through a forwarded port. For the release of a site, PATH names a
    study, whose chain is copied. The port and the copy last until the command ends.

    Attributes:
        path_argument: The argument PATH: a directory, an export, the addresses of ledgers, or a study's name.
        tls_ca: The PEM file of the ledgers' certificate authority. Mutual TLS needs all three files.
        tls_certificate: The PEM file of the user's certificate.
        tls_key: The PEM file of its key.
        release: The Helm release, if the user named one.
    """

    path_argument: str | None = None
    tls_ca: Path | None = None
    tls_certificate: Path | None = None
    tls_key: Path | None = None
    release: ReleaseLocation = field(default_factory=ReleaseLocation)

    @cached_property
    def _source(self) -> str | None:
        """PATH, or for a release, the address of a forwarded port or the path of a local copy of the study's chain."""
        if self.release.name is None:
            return self.path_argument

        context = click.get_current_context()
        if self.release.is_site:
            from flobc.cli.site_location import SiteLocation, copy_chain  # noqa: PLC0415 - loads pydantic

            with SiteLocation(None, self.release).open() as client:
                folder = Path(context.with_resource(TemporaryDirectory(prefix="flobc-")))
                return str(copy_chain(client, self.path_argument, folder))

        if self.path_argument is not None:
            raise UsageError(f"{self.path_argument} and --release both name a chain; give one of them.")
        return context.with_resource(self.release.deployed.forward_ledgers()).address

    @property
    def addresses(self) -> tuple[str, ...]:
        """The ledger addresses if PATH has the form HOST:PORT,HOST:PORT and is not a file, else an empty tuple."""
        return parse_ledgers(self._source or "")

    @cached_property
    def path(self) -> Path | None:
        """The directory or export, or None for ledgers.

        Raises:
            UsageError: If the release cannot be used, or contradicts PATH.
            DataError: If nothing was named, and there is no run.
        """
        if self.addresses:
            return None
        return find_newest_run() if self._source is None else expand_path(self._source)

    @property
    def text(self) -> str:
        """The path or the addresses to open.

        Raises:
            FlobcError: If there is no such chain.
        """
        return self._source or str(self.path)

    def list_parts(self, other_paths: Sequence[str]) -> list[ChainLocation]:
        """Return one location for each part of a chain: this location, followed by ``other_paths``.

        If the user gave both PATH and the release of a chain, these are two parts, and the release comes first.
        """
        other_parts = [replace(self, path_argument=path, release=ReleaseLocation()) for path in other_paths]
        if self.path_argument is None or self.release.name is None or self.release.is_site:
            return [self, *other_parts]

        release_part = replace(self, path_argument=None)
        path_part = replace(self, release=ReleaseLocation())
        return [release_part, path_part, *other_parts]

    def describe(self, reader: ChainReader) -> str:
        """Return where the open chain is, in the user's words."""
        if self.release.name is None:
            return reader.name if self.path is None else str(self.path)
        study_prefix = "" if self.path is None else f"study {self.path.name.removesuffix('.flobc.zip')} of the "
        return f"{study_prefix}{self.release.deployed}"

    def read_tls(self) -> TlsSettings | None:
        """Return the files for mutual TLS: those of the options, or of the environment, or a release's generated ones.

        Raises:
            UsageError: If one of the three files is missing, or if the chain is not at ledgers.
        """
        tls = self._read_tls_files()
        if self.release.name is None or not self.addresses:
            return tls

        release = self.release.deployed
        if "FLOBC_GRPC_CA" not in release.ledgers.environment:  # the release does not use TLS
            return None
        tls = tls or self._generated_tls
        if tls is None:
            raise UsageError(f"The {release} uses mutual TLS; give --tls-ca, --tls-certificate and --tls-key.")
        # The connection goes to a forwarded local port, but the certificate names the ledgers' host in the cluster.
        return replace(tls, proxy=None, server_name=release.get_host(release.ledgers))

    @cached_property
    def _generated_tls(self) -> TlsSettings | None:
        """The files that the chart has generated for the release, until the command ends, or None."""
        from flobc.ops.release_secrets import copying_certificate  # noqa: PLC0415

        return click.get_current_context().with_resource(copying_certificate(self.release.deployed))

    def _read_tls_files(self) -> TlsSettings | None:
        """Return the TLS settings from the ``--tls-...`` options or else the environment, or None if there are none."""
        option_values = (self.tls_ca, self.tls_certificate, self.tls_key)
        files = [path for path in option_values if path is not None]
        if not files:
            if not self.addresses:
                return None
            from flobc.runtime.settings import find_tls  # noqa: PLC0415

            return find_tls()

        if not self.addresses:
            raise UsageError(
                "--tls-ca, --tls-certificate and --tls-key work only with ledgers. Give a ledger's address, for "
                "example ledger-1:7100, in place of PATH."
            )
        if len(files) < len(option_values):
            missing_flag = _TLS_FLAGS[option_values.index(None)]
            raise UsageError(f"{missing_flag} is missing; TLS with a ledger requires a CA, a certificate and a key.")
        from flobc.runtime.settings import GrpcCommand, read_settings  # noqa: PLC0415

        # The proxy still comes from the environment.
        return read_settings(
            GrpcCommand, grpc_ca=self.tls_ca, grpc_certificate=self.tls_certificate, grpc_key=self.tls_key
        ).build_tls()

    def open(self) -> ChainReader:
        """Open the chain.

        Raises:
            UsageError: If the options contradict each other, or name a study without a chain.
            DataError: If the place holds no chain, or a damaged one.
            TransientError: If no ledger answers.
        """
        tls = self.read_tls()
        return open_location(str(self._find_study_chain() or self.text), lambda: tls)

    def open_with_log(self) -> ChainReader:
        """Like ``open``, but also read the log and the updates of a release that has its own Kafka."""
        if self.bundled_kafka is None:
            return self.open()
        from flobc.chain.readers.remote_ledgers import RemoteReader  # noqa: PLC0415

        return join_archive(RemoteReader(self.addresses, self.read_tls(), self.bundled_kafka))

    @cached_property
    def bundled_kafka(self) -> KafkaSettings | None:
        """How to reach the Kafka of a chain's release until the command ends, or None.

        Raises:
            FlobcError: If the cluster refuses or fails.
        """
        if self.release.name is None or not self.addresses:
            return None
        from flobc.ops.release_kafka import reaching_kafka  # noqa: PLC0415

        return click.get_current_context().with_resource(reaching_kafka(self.release.deployed, "reader"))

    def _find_study_chain(self) -> Path | None:
        """Return the chain's file if PATH is a study's folder, and None if PATH is anything else."""
        path = self.path
        if path is None or not os.access(path, os.X_OK) or not is_study_folder(path):
            return None
        if (path / FOLDS).is_dir():
            raise UsageError(f"{path} is a series of studies; name one of the folders in {path / FOLDS}.")
        if not (path / CHAIN).exists():
            raise UsageError(f"{path} has no chain; only a site that has finished a training exports one.")
        return path / CHAIN

    def find_study_folder(self) -> Path | None:
        """Return the study's folder if PATH is such a folder or the chain's file in it; otherwise return None.

        Raises:
            UsageError: If the folder holds a series of studies, or has no chain.
        """
        file = self._find_study_chain() or self.path
        return file.parent if file is not None and file.name == CHAIN and is_study_folder(file.parent) else None

    def read_annotations(self, reader: ChainReader) -> Annotations:
        """Return what the open chain's study, or the folder around it, says about it.

        Raises:
            FlobcError: If the study's proof or the folder's files are invalid.
        """
        if (folder := self.find_study_folder()) is not None:
            from flobc.studies.site.study_export import read_export_annotations  # noqa: PLC0415 - loads pydantic and X.509

            return read_export_annotations(folder, reader)
        from flobc.study_proof.stored_study import read_annotations  # noqa: PLC0415 - as above

        return read_annotations(reader, self.path)

    def open_for_command(self, *, with_log: bool = False) -> ChainReader:
        """Like ``open``, but close the reader when the command ends. An open Kafka client keeps reconnecting."""
        reader = self.open_with_log() if with_log else self.open()
        click.get_current_context().call_on_close(reader.close)
        return reader

    def watch(self, genesis: Genesis | None = None) -> ChainReader:
        """Like ``open``, for a viewer that outlasts outages of ledgers.

        Args:
            genesis: Replaces the genesis that ledgers report, so that they cannot show another chain.
        """
        tls = self.read_tls()
        if self.path is not None:
            is_running = is_system_directory(self.path) and is_served(self.path)
            return open_chain(self.path, watching=True) if is_running else self.open()
        from flobc.chain.readers.remote_ledgers import watch_ledgers  # noqa: PLC0415

        return watch_ledgers(self.addresses, tls, genesis)


allow_rule_option = option(
    "--allow-rule",
    text("a rule", metavar="RULE"),
    "import this module:object if the chain has it as a plug-in rule; repeatable",
    multiple=True,
    expose_value=False,
    callback=lambda _context, _parameter, names: allow_rules(names or ()),
)
_TLS = "ledgers over mutual TLS"
chain_argument = stack(
    declare_release_options("a Helm release, in place of PATH; for that of a site, PATH names a study"),
    bundle(
        "location",
        ChainLocation,
        ("path_argument", "tls_ca", "tls_certificate", "tls_key", "release"),
        argument("path_argument", ANY_PATH, required=False),
        allow_rule_option,
        option("--tls-ca", FILE, "PEM file of the certificate authority", section=_TLS),
        option("--tls-certificate", FILE, "PEM file of your certificate", section=_TLS),
        option("--tls-key", FILE, "PEM file of its key", section=_TLS),
    ),
)
"""Gives a command ``location: ChainLocation``."""
reader_options = stack(
    option("--key", FILE, "secret key of a validator or auditor, to read encrypted updates", "key_file"),
    option("--secrets", PATH, "secrets of encrypted updates: a validator's FLOBC_DATA/secrets, or an auditor's file"),
)
"""Gives a command the arguments of ``attach_decryption_keys``."""


def require_height(value: int, flag: str, height: int) -> int:
    """Return a height that the user gave, if the chain has such a block.

    Args:
        value: The user's height.
        flag: The option that gave it, for the message.
        height: The chain's height.

    Raises:
        UsageError: If the chain has no such block.
    """
    if not 1 <= value <= height:
        actual = f"the blocks 1 to {height}" if height else "no blocks yet"
        raise UsageError(f"{flag} {value} is not in this chain, which has {actual}.")
    return value


def require_range(first: int | None, last: int | None, height: int) -> tuple[int, int]:
    """Return the first and last height of the blocks that the user asked for.

    Args:
        first: The value of ``--from``; by default 1.
        last: The value of ``--to``; by default the newest block.
        height: The chain's height.

    Raises:
        UsageError: If the range is empty, or reaches beyond the chain.
    """
    if first is not None and last is not None and first > last:
        raise UsageError(f"--from {first} is above --to {last}, so the range is empty; swap the two.")
    return (
        1 if first is None else require_height(first, "--from", height),
        height if last is None else require_height(last, "--to", height),
    )


def read_genesis(path: Path) -> Genesis:
    """Return the genesis from a file or from a chain's directory.

    Raises:
        DataError: If the file is missing or damaged.
    """
    return load_genesis_file(path / "genesis" if path.is_dir() else path)
