"""Generate spec/LAYOUTS.md: the fields of all that is hashed, signed or stored, from the classes that encode them."""

from collections.abc import Iterator, Mapping
from typing import get_args

from flobc.protocol.best_model import BestModel
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.log_recovery import LockedRound, RoundContent, RoundProof
from flobc.protocol.consensus.scoring_phase import PassSubject
from flobc.protocol.consensus.state_proofs import StateLeaf, StateProof
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import Record
from flobc.protocol.roles.log_checkpoint import Checkpoint
from flobc.protocol.versions import PROTOCOL_VERSION
from flobc.study_proof.proof import StudyProof
from flobc.study_proof.records import RecordBody
from tools.layout_description import describe_layouts

_HEAD = f"""# Layouts

Look up the fields of each message of protocol version {PROTOCOL_VERSION} here, in the order of their bytes (WIRE-2).
`make docs` generates this page from the code; do not edit it.

A message's name is also that of its domain tag (WIRE-7). Each indented line has a field's name and its type, or for an
enumeration a member's name and its code. Types are in prefix notation:

| type | in WIRE-2 |
| --- | --- |
| `U8` to `U128`, `I32`, `I64`; `int` | an integer of this width; `I64` |
| `bool`, `bytes`, `str` | boolean, bytes, text |
| `bytes32`, `bytes64` | a Digest or Key, a Signature |
| `choice` and words | a word from this list |
| `tuple T`, `dict K V`, `optional T` | list, map, optional |
| another name | the message or enumeration in the same section, or else in the first one |
"""


def build_page() -> str:
    """Return the page. Chains and studies have their own sections, because both have a ``Status``."""
    recovery = (LockedRound, RoundProof, RoundContent)
    chains = describe_layouts(
        Genesis, Block, *get_args(Record), PassSubject, Checkpoint, BestModel, *recovery, StateProof, StateLeaf
    )
    studies = describe_layouts(StudyProof, *get_args(RecordBody))
    own = {name: fields for name, fields in studies.items() if chains.get(name) != fields}
    lines = [_HEAD, *_list_lines("Chains", chains), *_list_lines("Studies", own)]
    return "\n".join(lines)


def _list_lines(title: str, layouts: Mapping[str, tuple[str, ...]]) -> Iterator[str]:
    yield f"## {title}\n\n```text"
    for name, fields in layouts.items():
        yield name
        yield from (f"    {field}" for field in fields)
    yield "```\n"
