"""How many bytes a trainer sends and receives in one round."""

from dataclasses import dataclass

from flobc.learning.task_api.model_spec import build_step_coding, count_encoded_bytes
from flobc.node.masked_updates import find_masked_coding
from flobc.protocol.genesis import Genesis
from flobc.protocol.parameter_fields import count_keys_bytes
from flobc.protocol.secret_sharing import SCALAR_BYTES
from flobc.text.formatting import show_size


@dataclass(frozen=True)
class Traffic:
    """The payload of one update and of one step. Headers, proofs and certificates add a few kilobytes."""

    codec: str
    sent_bytes: int
    received_bytes: int
    bits_per_parameter: float
    """Both directions together, for each number that the chain's model has."""

    def __str__(self) -> str:
        sent = show_size(self.sent_bytes)
        return f"in a round, each trainer sends {sent} and receives {show_size(self.received_bytes)}"


def compute_traffic(genesis: Genesis, validators: int) -> Traffic:
    """Return the traffic of a trainer that takes part in every round, if the chain has this many validators.

    The trainer sends one update and receives one step, which is the encoded change of the model. Under secure
    aggregation, an update also has one scalar for each pair of a trainer of the genesis and a validator.
    """
    step_bytes = build_step_coding(genesis).size_bytes

    masked_coding = find_masked_coding(genesis)
    if masked_coding is not None:
        update_bytes = sum(masked_coding.chunk_bytes) + SCALAR_BYTES * len(genesis.trainers) * validators
    elif genesis.params.payloads == "encrypted":
        update_bytes = count_encoded_bytes(genesis) + count_keys_bytes(validators)
    else:
        update_bytes = count_encoded_bytes(genesis)

    bits_per_parameter = 8 * (update_bytes + step_bytes) / genesis.model.size
    return Traffic(genesis.params.codec, update_bytes, step_bytes, round(bits_per_parameter, 4))
