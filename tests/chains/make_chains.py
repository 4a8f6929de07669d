"""Make the stored chains that are missing or have another protocol version.

    python -m tests.chains.make_chains [--all | NAME ...]

A stored chain pins the rules of its protocol version, so this script replaces none once a release has that version.
Training is not exact across processors, so a chain that is made again has another head. Its rules are the same.
"""

import json
import sys
import tempfile
import zipfile
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import yaml

import flobc
from flobc.chain.export import export_chain
from flobc.chain.readers import open_chain
from flobc.protocol.versions import PROTOCOL_VERSION, find_protocol_release

FOLDER = Path(__file__).parent
TASK = "synthetic:examples=600,features=2,classes=3"
"""A model of 195 parameters."""


def has_current_protocol(path: Path) -> bool:
    """Return whether a chain is stored at ``path`` and has the current protocol version."""
    if not path.exists():
        return False
    with zipfile.ZipFile(path) as export:
        return int.from_bytes(export.read("genesis")[:2], "big") == PROTOCOL_VERSION


def make_chain(scenario: dict[str, Any], path: Path) -> str:
    """Simulate a scenario, export its chain with the secrets of its updates, and return its head."""
    complete = scenario | {"run": {"task": TASK, "encryption": False, **scenario["run"]}}
    with tempfile.TemporaryDirectory() as scratch:
        run = Path(scratch) / "run"
        result = flobc.run(scenario=complete, directory=run, workers=1)
        with closing(open_chain(run)) as reader:
            export_chain(reader, path, readable=reader.genesis.params.payloads == "encrypted", force=True)
        return result.verify(full=False).head.hex()


def main(names: Sequence[str], folder: Path = FOLDER) -> None:
    """Make the named chains, or all that need it, and enter their heads in heads.json."""
    scenarios = yaml.safe_load((folder / "scenarios.yaml").read_text())
    current = [name for name in scenarios if has_current_protocol(folder / f"{name}.flobc.zip")]
    if list(names) == ["--all"]:
        names = list(scenarios)

    replaced = set(names).intersection(current)
    if replaced and find_protocol_release(PROTOCOL_VERSION):
        sys.exit(
            f"The chain {min(replaced)} pins the rules of protocol version {PROTOCOL_VERSION} and is not replaced; "
            "if a rule changed, raise PROTOCOL_VERSION."
        )

    heads = json.loads((folder / "heads.json").read_text())
    for name in names or [name for name in scenarios if name not in current]:
        heads[name] = make_chain(scenarios[name], folder / f"{name}.flobc.zip")
        (folder / "heads.json").write_text(json.dumps(heads, indent=2, sort_keys=True) + "\n")


if __name__ == "__main__":
    main(sys.argv[1:])
