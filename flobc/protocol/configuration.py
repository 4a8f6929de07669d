"""A configuration: the validators, params and training settings in force. A plan changes it (CHAIN-13).

The genesis has the first configuration. Each later one is in the header of the block after which it is in force.
"""

import dataclasses

from flobc.protocol.encoding import U64, Digest, Key
from flobc.protocol.genesis import Genesis
from flobc.protocol.params import ChainParams
from flobc.protocol.quorum import get_fault_tolerance, get_quorum

MAX_RECONFIGURATIONS = 4096
"""How often a chain can be reconfigured. A checkpoint contains a certified header for each time (CHAIN-20)."""


@dataclasses.dataclass(frozen=True)
class Configuration:
    """The validators that certify blocks, in ascending order of key, and the params that they apply.

    ``training`` tells trainers how to train, in the form of the genesis. The protocol only hashes it (CHAIN-34).
    """

    validators: tuple[Key, ...]
    params: ChainParams
    training: str

    @property
    def quorum(self) -> int:
        """The number of validators that must agree."""
        return get_quorum(len(self.validators))

    @property
    def faulty(self) -> int:
        """The number of validators that may lie or be offline."""
        return get_fault_tolerance(len(self.validators))


@dataclasses.dataclass(frozen=True)
class Plan:
    """A change of a chain that a quorum of its validators must approve (CHAIN-13).

    Attributes:
        chain: The chain id.
        configured_at: The height of the block that made the configuration to be replaced; 0 for the genesis. So a plan
            is carried out at most once, and never on top of a change that its approvers did not know.
        configuration: The new validators, params and training settings.
        admitted: The trainers that it adds, in ascending order of key.
        removed: The trainers that it removes, in ascending order of key. All other trainers stay.
        names: The names of the validators and trainers that it adds (CHAIN-51).
    """

    chain: Digest
    configured_at: U64
    configuration: Configuration
    admitted: tuple[Key, ...] = ()
    removed: tuple[Key, ...] = ()
    names: dict[Key, str] = dataclasses.field(default_factory=dict, hash=False)


def get_first_configuration(genesis: Genesis) -> Configuration:
    """Return the configuration with which a chain begins."""
    return Configuration(genesis.validators, genesis.params, genesis.training)
