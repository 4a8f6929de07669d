"""Describe and sign the folder of an exported model, for tools that know nothing about chains.

``write_crate`` writes an RO-Crate, which catalogues and repositories read. ``sign_folder`` writes a signature that
OpenSSF's ``model_signing verify`` checks. Both name the chain, the block and its certificate.
"""

from __future__ import annotations

import importlib
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from flobc.config.parameters import PARAMETERS
from flobc.config.run_settings import RunSettings
from flobc.errors import UsageError
from flobc.protocol.genesis import Genesis
from flobc.version import __version__

SIGNATURE = "model.sig"
CRATE_VERSION = "1.2"
PAPER = "https://arxiv.org/abs/2112.11873"
PROFILES = {
    "https://w3id.org/ro/wfrun/process/0.5": ("Process Run Crate", "0.5"),
    "https://esciencelab.org.uk/federated-learning-ro-crate-profile/federated-learning-profile.html": (
        "Federated Learning RO-Crate Profile",
        "0.1",
    ),
}
"""The profiles that the crate follows, with name and version."""
_FORMATS = {".safetensors": "application/x-safetensors", ".json": "application/json", ".md": "text/markdown"}
_ABOUT = {
    "README.md": "The model card, with what each trainer contributed",
    "configuration.json": "The options of flobc run that were used",
    "flobc.json": "The manifest: the digests of the files, the block's header, and the certificate",
    "flobc.vector": "The model as one float32 vector, whose digest is in the block's header",
    "model.safetensors": "The tensors of the model by name",
    "genesis": "Block 0 of the chain: its members, rules and first model",
}
CERTIFIED = ("chain", "height", "model_digest", "header_digest", "quorum", "validators", "certificate")
"""The entries of a model's manifest that prove which block certified the model."""


def describe_configuration(genesis: Genesis) -> dict[str, Any]:
    """Return the settings with which the model was trained, under the names and in the notation of ``flobc run``."""
    settings = RunSettings(params=genesis.params)
    rules = {name: item.show(item.get(settings)) for name, item in PARAMETERS.items() if item.is_of_chain}
    counts = {"trainers": len(genesis.trainers), "validators": len(genesis.validators)}
    return {"task": genesis.task, **counts, **json.loads(genesis.training), **rules}


def write_crate(directory: Path, manifest: Mapping[str, Any], genesis: Genesis, license: str = "") -> None:
    """Write ``ro-crate-metadata.json`` about the exported model in ``directory``. ``manifest`` is the model's manifest.

    The model is the result of an action, whose inputs are the configuration and each trainer's private data. The
    configuration is also written, as ``configuration.json``. ``license`` is the SPDX identifier of the model's license.

    **Raises** UsageError if rocrate is not installed.
    """
    crate = _import("rocrate.rocrate").ROCrate(version=CRATE_VERSION)
    configuration = json.dumps(describe_configuration(genesis), indent=2) + "\n"
    (directory / "configuration.json").write_text(configuration)
    crate.name = f"Model of height {manifest['height']} of the chain {manifest['chain'][:12]} ({manifest['task']})"
    crate.description = (
        f"A model that {len(manifest['trainers'])} trainers learnt together with FLoBC. A quorum of "
        f"{manifest['quorum']} of {len(manifest['validators'])} validators certified it; flobc.json contains the "
        "certificate and says how to check it."
    )
    profiles = [
        _add(crate, url, "CreativeWork", "Profile", name=title, version=version)
        for url, (title, version) in PROFILES.items()
    ]
    crate.root_dataset["conformsTo"] = profiles
    crate.license = (
        _add(crate, f"https://spdx.org/licenses/{license}", "CreativeWork", name=license, description="License")
        if license
        else _add(crate, "#license", "CreativeWork", name="No license", description="Ask the members of the chain.")
    )
    files = _add_files(crate, directory)
    model = next((file for path, file in files.items() if path.endswith(".safetensors")), files["flobc.vector"])
    model["subjectOf"] = files["flobc.json"]
    model["identifier"] = [
        _add(crate, f"#{key}", "PropertyValue", name=key.replace("_", " "), value=manifest[key])
        for key in ("chain", "height", "model_digest", "header_digest")
        if manifest[key] is not None  # the first model has no block
    ]
    data = [
        _add(crate, f"#data-{key}", "Dataset", name=f"Private data of trainer {key}, not published")
        for key in manifest["trainers"]
    ]
    crate.root_dataset["mainEntity"] = model
    crate.root_dataset["mentions"] = crate.add_action(
        _add(crate, "#flobc", "SoftwareApplication", name="FLoBC", version=__version__, url=PAPER),
        "#training",
        object=[files["configuration.json"], files["genesis"], *data],
        result=model,
        properties={"name": "Federated learning", "description": "Training of the model, round by round"},
    )
    crate.metadata.write(directory)


def _add(crate: Any, identifier: str, *kinds: str, **properties: Any) -> Any:
    kind = kinds[0] if len(kinds) == 1 else list(kinds)
    entity = _import("rocrate.model").ContextEntity(crate, identifier, {"@type": kind, **properties})
    return crate.add(entity)


def _add_files(crate: Any, directory: Path) -> dict[str, Any]:
    """Add all files to the crate. Return them by their relative paths."""
    entities = {}
    for path in sorted(directory.rglob("*")):
        if path.is_file():
            name = path.relative_to(directory).as_posix()
            properties = {
                "name": name,
                "description": _ABOUT.get(name, "A part of the model, in the format of its own library"),
                "encodingFormat": _FORMATS.get(path.suffix, "application/octet-stream"),
                "contentSize": str(path.stat().st_size),
            }
            entities[name] = crate.add_file(path, name, properties=properties)
    return entities


class _NamingSigner:
    """Adds the name and the certificate of a model to what ``signer`` signs.

    The format allows further entries in the predicate, and verifiers ignore them.
    """

    def __init__(self, signer: Any, name: str, manifest: Mapping[str, Any]) -> None:
        self._signer = signer
        self._name = name
        self._certified = {key: manifest[key] for key in CERTIFIED}

    def sign(self, payload: Any) -> Any:
        statement = payload.statement.pb
        statement.subject[0].name = self._name
        statement.predicate.update({"flobc": self._certified})
        return self._signer.sign(payload)


def sign_folder(directory: Path, name: str, manifest: Mapping[str, Any], key: Path) -> None:
    """Sign all files in ``directory`` with an elliptic-curve key, and write the signature to ``model.sig`` there.

    ``name`` is the model's name in the signature, and ``key`` a PEM file. **Raises** UsageError if the key cannot be
    used, or model-signing is not installed.
    """
    signing = _import("model_signing.signing")
    hashing = _import("model_signing.hashing")
    try:
        config = signing.Config().use_elliptic_key_signer(private_key=key)
    except (OSError, ValueError, TypeError) as error:
        raise UsageError(
            f"The key in {key} cannot sign a model ({error}). Use a PEM file with an EC key without password, such as: "
            "openssl ecparam -name prime256v1 -genkey -noout -out key.pem"
        ) from error
    config.set_hashing_config(hashing.Config().set_ignored_paths(paths=[SIGNATURE]))
    config._signer = _NamingSigner(config._signer, name, manifest)  # the library has no other way to add entries
    config.sign(directory, directory / SIGNATURE)


def _import(module: str) -> Any:
    """Import an optional library. **Raises** UsageError that says how to install it."""
    try:
        return importlib.import_module(module)
    except ImportError as error:
        raise UsageError(f"This needs {error.name}, which is not installed: pip install 'flobc[provenance]'") from error
