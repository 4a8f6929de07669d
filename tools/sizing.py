"""Builds docs/operate/sizing.md from the formulas of ``flobc/ops/sizing.py``, and from those for the network."""

from collections.abc import Callable, Sequence

from flobc.ops.sizing import (
    ENTRY_BYTES,
    GIB,
    MIB,
    Deployment,
    compute_block_bytes,
    compute_full_redis_memory,
    compute_genesis_memory,
    compute_genesis_tmp,
    compute_kafka_disk,
    compute_ledger_memory,
    compute_log_bytes,
    compute_redis_disk,
    compute_redis_memory,
    compute_state_bytes,
    compute_trainer_disk,
    compute_trainer_memory,
    compute_validator_disk,
    compute_validator_memory,
)
from flobc.ports.stores import MAX_MODEL_BYTES
from flobc.preparation.codec_choice import COMPRESS_FROM
from flobc.protocol.quorum import get_quorum


def compute_proof_bytes(chain: Deployment) -> int:
    """A header with the proof of one trainer: 1,000 bytes, 200 per validator, 168 per seal, and 32 per level."""
    return 1000 + 200 * chain.validators + 168 * get_quorum(chain.validators) + 32 * chain.trainers.bit_length()


def compute_trainer_traffic(chain: Deployment) -> float:
    """A trainer's traffic per round: a header, its proof and a step from a ledger, and an update to Kafka."""
    return compute_proof_bytes(chain) + chain.step_bytes + chain.update_bytes


def compute_validator_traffic(chain: Deployment) -> float:
    """A validator's traffic per round: all updates and the log from Kafka, and a step to each ledger.

    For each snapshot, a ledger also gets the optimiser's state, if it is public.
    """
    to_ledger = chain.step_bytes + chain.served_state_bytes / chain.interval
    return chain.trainers * chain.update_bytes + compute_log_bytes(chain) + chain.ledgers * to_ledger


def compute_ledger_traffic(chain: Deployment) -> float:
    """A ledger's traffic per round: the log, a step from a validator and to each of its trainers, and Redis's."""
    steps = 1 + chain.trainers / chain.ledgers
    own = compute_log_bytes(chain) + steps * (chain.step_bytes + compute_proof_bytes(chain))
    return own + chain.served_state_bytes / chain.interval + compute_redis_traffic(chain) / chain.ledgers


def compute_kafka_traffic(chain: Deployment) -> float:
    """Kafka's traffic per round: all updates, once in and to each validator, and the log, also to each ledger."""
    updates_bytes = (1 + chain.validators) * chain.trainers * chain.update_bytes
    return updates_bytes + (1 + chain.validators + chain.ledgers) * compute_log_bytes(chain)


def compute_redis_traffic(chain: Deployment) -> float:
    """Redis's traffic per round and ledger: the block, its state, the step three times, and a part of a snapshot."""
    snapshot = (2 * chain.model_bytes + chain.served_state_bytes) / chain.interval
    return chain.ledgers * (compute_block_bytes(chain) + compute_state_bytes(chain) + 3 * chain.step_bytes + snapshot)


def compute_kafka_memory(_: Deployment) -> float:
    """Kafka's memory: 768 MiB for any chain. More memory helps as a disk cache.

    The bundled broker holds at most 64 MiB of requests, which is 74 records of updates. While more arrive at once, all
    further requests wait.
    """
    return 768 * MIB


def compute_ledger_disk(_: Deployment) -> float:
    """A ledger's disk: how full the stores were in the last 30 days. Other data is in Redis or the archive."""
    return 10 * MIB


Formula = Callable[[Deployment], float]
ROLES: dict[str, tuple[Formula, Formula, Formula]] = {
    "trainer": (compute_trainer_disk, compute_trainer_memory, compute_trainer_traffic),
    "validator": (compute_validator_disk, compute_validator_memory, compute_validator_traffic),
    "ledger": (compute_ledger_disk, compute_ledger_memory, compute_ledger_traffic),
    "Kafka broker": (compute_kafka_disk, compute_kafka_memory, compute_kafka_traffic),
    "Redis": (compute_redis_disk, compute_redis_memory, compute_redis_traffic),
}
"""For each role its disk and memory in bytes, and its traffic in both directions in bytes per round."""
EXAMPLES = (
    Deployment(10_000, 6, 4, 360),
    Deployment(1_000_000, 10, 4, 360),
    Deployment(11_000_000, 10, 4, 60),
    Deployment(100_000, 100, 7, 60),
    Deployment(110_000_000, 10, 4, 6),
)
HEAD = """# Sizing

Use this page to plan the disks, memory and bandwidth of each role.

`make docs` generates this page from the formulas in `flobc/ops/sizing.py` and `tools/sizing.py`; do not edit it.
Tests compare the stored and sent bytes with real chains and servers. The memory of processes is an estimate.

Give each store **twice** the disk or memory in this table:
then a store that has reached its bound never triggers the alert [StoreFillsSoon](runbooks/StoreFillsSoon.md). The chart
lets Redis use half of its container's memory, so `redis.bundled.resources.limits.memory` must be **four times** the
memory in this table.

"""
ASSUMPTIONS = """
The table assumes:

- the default parameters: scheme `bsp`, one update of each trainer per round, and the codec `sign` from
  {sign_from:,} parameters on, `int16` below ([compression](../train/compression.md)). Updates and steps of `int16` take
  7.5 times the bytes of `sign`. A convolutional network with SGD gets `sparse`, which takes fewer;
- one ledger, which keeps the newest {kept:,} blocks (`FLOBC_KEEP_BLOCKS`). If all blocks are kept, Redis and Kafka's
  log grow without limit, by {redis_kb:.0f} kB and {log_kb:.0f} kB per block with 7 trainers and 3 validators.
  [The archive](archive.md) grows by about the sum of both, and by up to four models for every 1,000 blocks;
- Kafka deletes old updates (`kafka.keepUpdates: false` in the chart's values, or `flobc up --forget-updates`);
- network traffic in both directions, averaged over a round. A node that starts without a model fetches a whole one.

For trainers and for validators, add the memory and disk for their data, and the memory for training.
The latter depends on the model's
activations and the batch size. With another scheme than `bsp`, validators also keep late updates. An explorer needs
160 MiB of memory, and a few hundred bytes of disk per update. Slow or hostile gRPC clients can make a ledger or
validator hold 1.5 GiB more, so set its memory limit that much higher.

## What the chart checks

Before it stores anything, the genesis Job compares the model with the release's memory limits and volumes. If the
[formulas](#formulas) exceed one of them, the installation fails, and `kubectl logs job/NAME-genesis` shows `--set`
options with the advised sizes.

The check uses the chain's own codec, optimiser and scheme. It assumes that a round lasts its timeout; quicker rounds
leave more updates in Kafka. With `kafka.keepUpdates`, it counts those of all `rounds`. It does not check external
servers or upgrades. Of the task, it counts only 200 MiB for torch, and no data, module, gradients or activations.
So a model that passes may still need more memory, even in the Job. `flobc ops build-image`
[measures them](task-image.md#memory).

## What to scale

A [load test](load-tests.md) says which role limits a round.

- **Add validators** if more of them may fail or lie (3f + 1 tolerate f), or if a site's data must be heard. Each checks
  every update, so no round gets faster, and Kafka sends all updates once more.
- **Raise `validators.scorers`** if validators limit the round, and `flobc_workers_cpu_seconds_total` is most of their
  CPU time. Each scorer needs a core, and memory for its own copy of the task.
- **Add ledgers** if one may fail, or if their network is full: each sends a step to each of its trainers' processes.
  Every ledger reads the whole log.

Scorers divide the trainers among them. They help most with large updates and with `--scoring alone`. With small
updates, much of a validator's work is in its main process, which no further scorer relieves. Only the first scorer
evaluates and trains the round's model, and runs rules that compare updates, such as `median`.

## Formulas

"""


def show_bytes(size_bytes: float) -> str:
    """Return a size with two digits and a unit."""
    if size_bytes < MIB:
        return "< 1 MiB"
    size, unit = (size_bytes / GIB, "GiB") if size_bytes >= GIB else (size_bytes / MIB, "MiB")
    return f"{size:.1f} {unit}" if size < 10 else f"{size:,.0f} {unit}"


def build_table(chains: Sequence[Deployment]) -> list[str]:
    """Return a Markdown table with a column for each deployment."""
    rows = [
        ("model parameters", [f"{chain.parameters:,}" for chain in chains]),
        ("trainers : validators", [f"{chain.trainers} : {chain.validators}" for chain in chains]),
        ("codec", [chain.codec.name for chain in chains]),
        ("rounds per hour", [str(chain.rounds_per_hour) for chain in chains]),
    ]

    for role, (disk, memory, traffic) in ROLES.items():
        rows.append((f"**{role}**: disk", [show_bytes(disk(chain)) for chain in chains]))
        rows.append(("memory", [show_bytes(memory(chain)) for chain in chains]))
        speeds = [traffic(chain) * chain.rounds_per_hour / 3600 * 8 / 1e6 for chain in chains]
        rows.append(("network", [f"{speed:.1f} Mbit/s" for speed in speeds]))

    lines = [f"| {name} | {' | '.join(cells)} |" for name, cells in rows]
    return [lines[0], "|---" * (len(chains) + 1) + "|", *lines[1:]]


LARGE = """
## Large models

Frozen tensors that a model's code computes, such as a table of positions, are stored beside the first model. They
have at most 128 MiB. Add their size to the genesis Job's /tmp, to a validator's disk and to Redis's memory, and four
times to the Job's memory. The chart's check and `flobc ops build-image` count them.

A chain trains at most **{limit:,} weights**, which are {limit_gib} GiB in float32. A larger model is refused before its
chain is made. Frozen weights do not count, so use an adapter such as LoRA.

These numbers are **estimates** from the formulas above, for four sites. We have run no model of these sizes,
and no GPU. Activations come on top.

| model | trained weights | trainer's memory | validator's memory | ledger's memory | GPU of a trainer or validator |
|---|---|---|---|---|---|
{rows}

The GPU holds 2 bytes for a frozen weight in bfloat16, and 16 for a trained one with its gradient and Adam's moments.
With up to 20 more, [models stay there](../train/own-model.md#gpus) between trainings, which is faster.
Without a GPU, add the frozen weights to the memory. A base of 4 bits needs about a third of their bytes. Many models
that are called "1B" have 1.1 to 1.3 billion weights, and so are above the limit unless a part is frozen.

## A validator's work

From 8.4 million weights on, frozen ones included, a validator uses only a sample of its examples, and a run says so. In
each round, it evaluates one model on a fixed sample, and trains it for one pass over a new sample.

| trainers train for | the sample has |
|---|---|
| `--steps` | an eighth of a trainer's examples in a round, but at least 24 |
| `--epochs`, or with differential privacy | 64 examples |

One example of each missing class is added, up to twice this size. A sample cannot show small harm, or harm to a small
group. The loss and the metric in a block, which `--patience` and the best model follow, come from it too. If this
matters, as it does between organisations, raise `--validation-examples` when you create the chain, or set
`TrainSettings(validation_examples=...)`. It also gives a small but slow model a sample. A site whose `min_patients` is
above the sample's size does not validate.

[A script](../train/scripts.md#what-to-know) takes fewer steps instead. A Flower app runs as it is written.
"""
LARGE_MODELS = (
    ("1 billion, all weights", 0, 10**9),
    ("1 billion, LoRA of rank 8", 10**9, 6_000_000),
    ("8 billion, all weights", 0, 8 * 10**9),
    ("8 billion, LoRA of rank 8", 8 * 10**9, 21_000_000),
)
"""Each with its frozen and its trained weights."""


def build_large_models() -> str:
    """Return the sections on large models."""
    rows = []
    for name, frozen, trained in LARGE_MODELS:
        chain = Deployment(trained, trainers=4, validators=4, rounds_per_hour=1)
        sizes = [each(chain) for each in (compute_trainer_memory, compute_validator_memory, compute_ledger_memory)]
        gpu_bytes = 2 * frozen + 16 * trained
        cells = " | ".join(map(show_bytes, [*sizes, gpu_bytes]))
        refusal = ": **refused**" if chain.model_bytes > MAX_MODEL_BYTES else ""
        rows.append(f"| {name} | {trained:,}{refusal} | {cells} |")

    return LARGE.format(limit=MAX_MODEL_BYTES // 4, limit_gib=MAX_MODEL_BYTES // GIB, rows="\n".join(rows))


PROOF = """
## Ten thousand blocks

`make soak` runs a small system for 10,000 blocks with `--keep-blocks 1000`, and measures every store and process.
It fails if one keeps growing after the stores have reached their bounds. At the end, it verifies the archive
and the remaining blocks as one chain.
"""


def build_page() -> str:
    """Return docs/operate/sizing.md."""
    ten = Deployment(parameters=1, trainers=7, validators=3, rounds_per_hour=1)
    redis_bytes = compute_block_bytes(ten) + compute_state_bytes(ten) + ENTRY_BYTES
    text = ASSUMPTIONS.format(
        sign_from=COMPRESS_FROM,
        kept=ten.kept_blocks,
        redis_kb=redis_bytes / 1000,
        log_kb=compute_log_bytes(ten) / 1000,
    )

    parts = (compute_block_bytes, compute_state_bytes, compute_log_bytes, compute_proof_bytes)
    least = (compute_full_redis_memory, compute_genesis_tmp, compute_genesis_memory)
    formulas = [*parts, *(formula for formulas in ROLES.values() for formula in formulas), *least]
    description = [f"- {' '.join((formula.__doc__ or '').split())}" for formula in formulas]

    end = build_large_models() + PROOF
    return HEAD + "\n".join(build_table(EXAMPLES)) + "\n" + text + "\n".join(description) + "\n" + end
