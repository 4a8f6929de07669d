"""``flobc ops rebuild-ledger``: fill a ledger's store again from another copy of the chain."""

from contextlib import closing
from pathlib import Path

from flobc.adapters.grpc import BlobClient
from flobc.adapters.redis.client import RedisClient, check_server
from flobc.adapters.redis.stores import build_stores, get_prefix
from flobc.chain.locations import parse_ledgers
from flobc.chain.readers import ChainReader
from flobc.chain.readers.remote_ledgers import LedgerReader, open_kafka_log
from flobc.chain.rebuild_ledger import open_rebuild_source, rebuild
from flobc.cli.chain_location import read_genesis
from flobc.cli.click_extensions import argument, command, flag, option
from flobc.cli.output import Console, show_steps
from flobc.cli.shared_options import ADDRESSES, genesis_option, kafka_option, redis_option
from flobc.config.value_types import expand_path, text
from flobc.errors import UsageError
from flobc.protocol.genesis import get_chain_id
from flobc.runtime.settings import find_kafka, find_redis, find_tls, split_addresses
from flobc.text.formatting import show_count


@command("rebuild-ledger", example="ops rebuild-ledger ledger-1:7100 --genesis chain --redis redis:6379")
@argument("source_argument", text("a path or an address", metavar="SOURCE"), required=False)
@redis_option(required=True)
@genesis_option()
@kafka_option()
@option("--validator-addresses", ADDRESSES, "with --kafka: validators that serve models, HOST:PORT,HOST:PORT")
@flag("--wipe", "first delete this chain's data in Redis")
def rebuild_ledger(
    source_argument: str | None,
    redis: str,
    genesis_path: Path | None,
    kafka: str | None,
    validator_addresses: str | None,
    wipe: bool,
    console: Console,
) -> None:
    """Rebuild a ledger's store in Redis.

    SOURCE is an exported chain, a run, a system, or another ledger. Without it, the blocks are computed from the log
    in --kafka. A ledger and Kafka need --genesis.
    """
    with closing(open_source(source_argument, kafka, genesis_path, validator_addresses)) as source:
        client = RedisClient(find_redis(redis, get_prefix(source.genesis)))
        check_server(client)
        if wipe:
            console.say(f"Deleted {show_count(client.forget_all(), 'key')} of this chain in Redis at {client.address}.")

        stores = build_stores(client, source.genesis)
        with show_steps("rebuilding", console) as progress:
            report = rebuild(source, stores, progress)
        num_newer_blocks = stores.blocks.height - report.height
        if num_newer_blocks > 0:
            console.warn(
                f"the store has {show_count(num_newer_blocks, 'newer block')} that the source does not have; "
                "none was deleted"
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
    console.answer(fields, fields.items())


def open_source(
    source_argument: str | None, kafka: str | None, genesis_path: Path | None, validators: str | None
) -> ChainReader:
    """Open the copy of the chain from which a ledger is rebuilt.

    Args:
        source_argument: The argument SOURCE: a path or the addresses of ledgers. It is None with ``--kafka``.
        kafka: The address of the Kafka whose log gives the blocks, or None.
        genesis_path: The value of ``--genesis``, against which the source is checked.
        validators: The addresses of validators that serve models, which Kafka does not store.

    Raises:
        UsageError: If there is not exactly one source, or it lacks an option, or holds another chain.
        DataError: If a file cannot be read.
        TransientError: If the ledger or Kafka does not answer.
    """
    if (source_argument is None) == (kafka is None):
        raise UsageError("flobc ops rebuild-ledger needs one source: a path, a ledger's address, or --kafka ADDRESS.")

    if source_argument is not None and not parse_ledgers(source_argument):
        source = open_rebuild_source(expand_path(source_argument))
        if genesis_path is not None and get_chain_id(read_genesis(genesis_path)) != get_chain_id(source.genesis):
            source.close()
            raise UsageError(
                f"{source_argument} holds chain {get_chain_id(source.genesis).hex()[:12]}, not the chain of --genesis."
            )
        return source

    if genesis_path is None:
        raise UsageError("--genesis PATH is missing; a chain from a server is checked against its genesis.")
    genesis = read_genesis(genesis_path)
    if kafka is None:
        return LedgerReader(split_addresses(source_argument or ""), find_tls(), genesis)

    if validators is None:
        raise UsageError(
            "--validator-addresses is missing; Kafka stores no models, so name validators that serve them."
        )
    peers = BlobClient(split_addresses(validators), find_tls(), genesis=genesis)
    return open_kafka_log(find_kafka(kafka, "rebuild"), genesis, peers.get_model, peers.get_checkpoint)
