"""Read and write a chain's annotations in the directory of a run or a system."""

import json
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.text_files import load_json
from flobc.chain.annotations import Annotations, SiteNodes
from flobc.chain.local_system_directory import is_system_directory, load_plan
from flobc.chain.run_directory import SITE_NODES, is_run_directory, load_settings, load_stored_genesis
from flobc.chain.seeded_keys import derive_identity, load_key_seed
from flobc.config.attack_notation import choose_slowdowns, name_attackers
from flobc.config.process_names import name_by_number
from flobc.config.run_parameters import ResolvedSettings
from flobc.errors import DataError, UsageError
from flobc.old_formats.layouts import has_field
from flobc.old_formats.names import NAMES_FILE, read_names_file
from flobc.text.formatting import show_text


def find_last_height(path: Path) -> int | None:
    """Return the height at which the training of a run or a system ends, or None if it has no end or is unknown."""
    if not is_run_directory(path):
        return None
    if is_system_directory(path):
        return load_plan(path).rounds or None  # 0 means that training never ends
    return load_settings(path, load_stored_genesis(path).params).rounds


def find_annotations(path: Path) -> Annotations:
    """Return what a run's or system's directory says about its chain; nothing for other paths.

    Its names are only those of the genesis, or those beside a genesis that has none.

    Raises:
        DataError: A file of the directory is damaged.
    """
    if not path.is_dir() or not is_run_directory(path):
        return Annotations()

    genesis = load_stored_genesis(path)
    settings = load_settings(path, genesis.params)
    sites = load_sites(path)
    is_system = is_system_directory(path)
    names = genesis.names if has_field(genesis, "names") else _find_unsigned_names(path, settings, sites)

    site_names = [site.name for site in sites]
    try:
        attackers = name_attackers(settings.attacks, settings.trainers, site_names)
        slowdowns = choose_slowdowns(load_plan(path).slowdowns if is_system else (), settings.trainers, site_names)
    except UsageError:  # the settings name sites whose file is missing; the chain can still be shown
        attackers = {}
        slowdowns = {}

    unusual_indices = attackers.keys() | slowdowns.keys()
    # Settings name trainers by number, but annotations need their public keys.
    if sites:
        keys_by_index = {index: site.trainer for index, site in enumerate(sites)}
    elif is_system:  # a system's keys do not follow from the seed
        keys_by_index = _find_numbered_trainers(names, unusual_indices)
    else:
        keys_by_index = _derive_trainers(path, settings.seed, unusual_indices)

    attacks = {keys_by_index[index]: attack for index, attack in attackers.items() if index in keys_by_index}
    if not is_system:
        return Annotations(names, attacks, rounds=find_last_height(path), run=path, is_run=True, sites=sites)

    experiment = {
        names[keys_by_index[index]]: _describe_behaviour(attackers.get(index), slowdowns.get(index))
        for index in sorted(unusual_indices & keys_by_index.keys())
    }
    return Annotations(names, attacks, rounds=find_last_height(path), sites=sites, experiment=experiment)


def _find_unsigned_names(path: Path, settings: ResolvedSettings, sites: Sequence[SiteNodes]) -> dict[bytes, str]:
    """Return the nodes' names for a protocol version whose chains have none."""
    if is_system_directory(path):
        names = load_json(path / NAMES_FILE, read_names_file, "delete it") or {}
    else:
        keys = (derive_identity(settings.seed, "trainer", index).public_key for index in range(settings.trainers))
        names = {key: name_by_number("trainer", index) for index, key in enumerate(keys)}
    return names | {site.trainer: site.name for site in sites}


def _derive_trainers(root: Path, seed: int, indices: Iterable[int]) -> dict[int, bytes]:
    """Return the public key of each of these trainers of a run by its number."""
    try:
        key_seed = load_key_seed(root, seed)
    except DataError:  # only the run's owner may read its keys; the chain can still be shown
        return {}
    return {index: derive_identity(key_seed, "trainer", index).public_key for index in indices}


def _find_numbered_trainers(names_by_key: Mapping[bytes, str], indices: Iterable[int]) -> dict[int, bytes]:
    """Return the public key of each of these trainers by its number, if a node has the name for that number."""
    keys_by_name = {name: key for key, name in names_by_key.items()}
    names = {index: name_by_number("trainer", index) for index in indices}
    return {index: keys_by_name[name] for index, name in names.items() if name in keys_by_name}


def _describe_behaviour(attack: str | None, slowdown: float | None) -> str:
    slower = None if slowdown is None else f"{slowdown:g} times slower"
    return ", ".join(filter(None, (attack, slower)))


def save_sites(root: Path, sites: Sequence[SiteNodes]) -> None:
    """Write which nodes of a run form a site. A run without sites has no such file."""
    rows = [[site.name, site.trainer.hex(), (site.validator or b"").hex()] for site in sites]
    if rows:
        write_atomically(root / SITE_NODES, [json.dumps({"sites": rows}, indent=1).encode(), b"\n"])
    else:
        (root / SITE_NODES).unlink(missing_ok=True)


def load_sites(path: Path | None) -> tuple[SiteNodes, ...]:
    """Return the sites in a run's or system's directory; none for other paths.

    Raises:
        DataError: The file of the sites is damaged.
    """
    if path is None or not (path / SITE_NODES).exists():
        return ()
    return load_sites_file(path / SITE_NODES)


def load_sites_file(path: Path) -> tuple[SiteNodes, ...]:
    """Return the sites that ``save_sites`` wrote.

    Raises:
        DataError: The file is missing or damaged.
    """

    def read(stored: Any) -> tuple[SiteNodes, ...]:
        return tuple(
            SiteNodes(show_text(str(name)), bytes.fromhex(trainer), bytes.fromhex(validator) or None)
            for name, trainer, validator in stored["sites"]
        )

    sites = load_json(path, read, "delete it")
    if sites is None:
        raise DataError(f"There is no file {path} with the chain's sites; check the path.")
    return sites
