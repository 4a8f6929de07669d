"""``flobc doctor`` and ``flobc ledger rebuild``: find faults of a chain's servers, and restore a lost store."""

from __future__ import annotations

import dataclasses
from argparse import Namespace
from contextlib import closing

from flobc.adapters.grpc import BlobClient
from flobc.adapters.redis.client import RedisClient, check_server
from flobc.adapters.redis.stores import build_stores, get_prefix
from flobc.chain.readers.remote import LedgerReader, open_kafka_log
from flobc.chain.rebuild_ledger import open_rebuild_source, rebuild
from flobc.cli.output import Talk, answer, show_steps, show_text
from flobc.cli.places import ADDRESSES, read_genesis
from flobc.config.value_types import expand_path
from flobc.errors import UsageError
from flobc.ops.doctor import CheckResult, DoctorTarget, examine, find_subject
from flobc.ports.peers import ChainReader
from flobc.protocol.genesis import get_chain_id
from flobc.report.tables import show_count
from flobc.runtime.settings import find_kafka, find_redis, find_tls, split_addresses

EXIT_PROBLEM = 1


def execute_doctor(arguments: Namespace) -> int:
    """Print one line per finding; return 0 if none is a problem."""
    findings = []
    for finding in examine(read_subject(arguments)):
        findings.append(finding)
        if not arguments.json and not (arguments.quiet and finding.level == "ok"):
            print(describe(finding), flush=True)
    problems = sum(finding.level == "problem" for finding in findings)
    if arguments.json:
        answer(arguments, {"problems": problems, "findings": [dataclasses.asdict(finding) for finding in findings]})
    return EXIT_PROBLEM if problems else 0


def read_subject(arguments: Namespace) -> DoctorTarget:
    """Return the servers to examine. **Raises** UsageError if none is named."""
    given = {
        "kafka": arguments.kafka,
        "redis": arguments.redis,
        "ledgers": None if arguments.ledgers is None else split_addresses(arguments.ledgers),
        "genesis": None if arguments.genesis is None else read_genesis(arguments.genesis),
    }
    if arguments.dir is None and all(given[name] is None for name in ("kafka", "redis", "ledgers")):
        raise UsageError("flobc doctor needs something to check: --dir DIR, --kafka, --redis or --ledgers.")
    subject = DoctorTarget() if arguments.dir is None else find_subject(arguments.dir)
    return dataclasses.replace(subject, **{name: value for name, value in given.items() if value is not None})


def describe(finding: CheckResult) -> str:
    """Return a finding as one line."""
    fix = "" if finding.fix is None else f" Run: {finding.fix}"
    return show_text(f"{finding.level:<7}  {finding.check}: {finding.message}{fix}")


def execute_ledger_rebuild(arguments: Namespace) -> int:
    """Rebuild the store and print its head, which equals the source's head."""
    talk = Talk(arguments.quiet)
    with closing(open_source(arguments)) as source:
        client = RedisClient(find_redis(arguments.redis, get_prefix(source.genesis)))
        check_server(client)
        if arguments.wipe:
            talk.say(f"Deleted {show_count(client.forget_all(), 'key')} of this chain in Redis at {client.address}.")
        stores = build_stores(client, source.genesis)
        with show_steps("rebuilding", talk) as progress:
            report = rebuild(source, stores, progress)
        beyond = stores.blocks.height - report.height
        if beyond > 0:
            talk.warn(
                f"the store has {show_count(beyond, 'newer block')} that the source does not have; none was deleted"
            )
        client.close()
    fields = {
        "chain": report.chain.hex(),
        "height": report.height,
        "head": report.head.hex(),
        "written": report.written,
        "found": report.found,
        "models": report.models,
    }
    return answer(arguments, fields, fields.items())


def open_source(arguments: Namespace) -> ChainReader:
    """Return the source to read the chain from. **Raises** UsageError, DataError, TransientError."""
    given = arguments.source
    kafka = arguments.kafka
    genesis_given = arguments.genesis
    if (given is None) == (kafka is None):
        raise UsageError("flobc ledger rebuild needs one source: --from PATH, --from ADDRESS, or --kafka ADDRESS.")
    if given is not None and (expand_path(given).exists() or not ADDRESSES.fullmatch(given)):
        source = open_rebuild_source(expand_path(given))
        if genesis_given is not None and get_chain_id(read_genesis(genesis_given)) != get_chain_id(source.genesis):
            source.close()
            raise UsageError(
                f"{given} holds chain {get_chain_id(source.genesis).hex()[:12]}, not the chain of --genesis."
            )
        return source
    if genesis_given is None:
        raise UsageError("--genesis PATH is missing; a chain from a server is checked against its genesis.")
    genesis = read_genesis(genesis_given)
    if given is not None:
        return LedgerReader(split_addresses(given), find_tls(), genesis)
    if arguments.validators is None:
        raise UsageError(
            "--validators is missing; Kafka stores no models, so give the addresses of validators that serve them."
        )
    peers = BlobClient(split_addresses(arguments.validators), find_tls())
    return open_kafka_log(find_kafka(kafka, "rebuild"), genesis, peers.get_model, peers.get_checkpoint)
