"""A site's directory: its keys, its policy, and the state that it must not forget.

::

    DIR/site.yaml             the policy               DIR/NAME.card        the public card
    DIR/secrets.json          the secret keys          DIR/state.json       consents and the budget's account
    DIR/requests/QUEUE/       what commands ask for    DIR/public/          what commands read, and the results
    DIR/studies/NAME/         a running study          DIR/logs/NAME/       the logs of an ended one
    DIR/jobs/NAME/            a running check          DIR/models/NAME/     large models that studies start from
    DIR/updates/              updates for an auditor

The policy and the secrets are also values of the site's Helm chart.
"""

import json
import secrets
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.key_files import create_private_file
from flobc.adapters.filesystem.site_requests import PUBLIC, REQUESTS
from flobc.adapters.filesystem.stores import get_model_name
from flobc.chain.model_folder import MODEL
from flobc.errors import DataError, UsageError
from flobc.learning.data.party_files import new_directory, require_new
from flobc.ports.sites import QUEUES
from flobc.protocol.identity import SEED_BYTES, Identity
from flobc.protocol.versions import is_unknown, require_current_protocol
from flobc.studies.rules.masked_sums import build_sum_terms
from flobc.studies.rules.policy import SitePolicy, parse_policy
from flobc.studies.rules.site_state import Participation, SiteState
from flobc.study_proof.documents import decode_document, encode_document, explaining, validate_names
from flobc.study_proof.federation import Card, FederationFile, build_card, create_certificate, create_tls_key
from flobc.study_proof.records import Proposal, decode_body

POLICY = "site.yaml"
SECRETS = "secrets.json"
RESULTS = "results"
"""The public folder with the model and the chain of each finished study, by its name."""
_PROPOSING_S = 3600
"""A vector is given before its proposal, which reaches the board within this time, or never."""
_POLICY_HEAD = """\
# The site reads this file again whenever it changes. `flobc docs sites` describes all keys.
slots: {slots}  # studies at once; each needs one port, counted from the card's
"""
_DATASET = """\
  {name}:
    path: {path}
    # min_patients: 5  # no number in a report describes fewer
    # require_secure_aggregation: true  # train only in studies that reveal only sums of the sites' updates
    # epsilon: 8  # the privacy budget of all studies together
    # Standing consent, such as {{code: none, from: [north], min_sites: 3}}. A steward decides about other studies.
    # A training can reveal single patients, unless a rule has max_epsilon. With max_rounds: 0, it covers no training.
    approve: [{rules}]
"""


@dataclass(frozen=True)
class SiteSecrets:
    """A site's name, its signing key, and its key for TLS as PEM."""

    name: str
    identity: Identity = field(repr=False)
    tls_key: str = field(repr=False)


class SiteDirectory:
    """The files of a site. On Kubernetes, the ``policy`` and the ``secrets`` lie in volumes of their own."""

    def __init__(self, root: Path, policy: Path | None = None, secrets: Path | None = None) -> None:
        self.root = root.absolute()
        self.policy = policy or self.root / POLICY
        self.secrets = secrets or self.root / SECRETS
        self.public = self.root / PUBLIC
        self.studies = self.root / "studies"
        self.jobs = self.root / "jobs"
        self.logs = self.root / "logs"
        self._state = self.root / "state.json"

    def load_secrets(self) -> SiteSecrets:
        """Return the site's name and keys.

        Raises:
            DataError: If the file is missing or damaged. The message never quotes the file.
        """
        try:
            values = json.loads(self._read(self.secrets))["secrets"]
            return SiteSecrets(values["name"], Identity.from_seed(bytes.fromhex(values["key"])), values["tlsKey"])
        except (ValueError, KeyError, TypeError) as error:
            raise DataError(f"{self.secrets} is damaged; restore it from a copy.") from error

    def load_policy(self) -> SitePolicy:
        """Return the policy.

        Raises:
            UsageError: If the file is missing or invalid. The message names the line.
        """
        return parse_policy(str(self.policy), self._read(self.policy).decode(errors="replace"))

    def read_state(self) -> SiteState | None:
        """Return the stored state, or None for a new site.

        Raises:
            VersionError: If only another release can continue with this state.
            DataError: If the file is damaged.
        """
        if not self._state.exists():
            return None
        advice = "restore the file from a backup (`flobc docs sites`)"
        with explaining("The site cannot start", advice):
            state = decode_document(SiteState, self._read(self._state), str(self._state))

        for item in state.participations:
            if is_unknown(item.protocol):
                require_current_protocol(
                    item.protocol, f"Nothing was changed, because the study {item.name} in {self._state}"
                )
        with explaining("The site cannot start", advice):
            return replace(state, participations=tuple(map(_add_sums, state.participations)))

    def load_state(self, key: bytes, federation: FederationFile) -> SiteState:
        """Return the stored state, or that of a new site.

        Raises:
            UsageError: If the state belongs to another key or federation, or ``read_state`` refuses it.
        """
        state = self.read_state() or SiteState(key, federation)
        if (state.key, state.federation.id) != (key, federation.id):
            raise UsageError(f"{self._state} belongs to another key or federation; give each site its own directory.")
        return state

    def find_federation(self) -> FederationFile | None:
        """Return the federation that the site has joined, or None before its first start. See ``read_state``."""
        state = self.read_state()
        return None if state is None else state.federation

    def save_state(self, state: SiteState) -> None:
        """Store the state durably.

        Raises:
            OSError: If the file cannot be written.
        """
        write_atomically(self._state, [encode_document(state)])

    def list_models(self) -> list[Path]:
        """Return the folders of the exported models from which a study can start, and the files of given vectors."""
        return [*self.public.glob(f"{RESULTS}/*/{MODEL}"), *self.root.glob("models/*"), *self._list_given_vectors()]

    def drop_given_vectors(self, needed: Iterable[bytes], now_s: float) -> None:
        """Delete the vectors that researchers have given the site, unless their digests are ``needed``.

        A vector stays for at least ``_PROPOSING_S``, because its proposal may not have reached the board yet.
        """
        needed_names = set(map(name_given_vector, needed))
        for path in self._list_given_vectors():
            with suppress(OSError):  # the next call tries again
                if path.name not in needed_names and path.lstat().st_mtime < now_s - _PROPOSING_S:
                    path.unlink()

    def keep_given_vectors(self, digests: Iterable[bytes]) -> None:
        """Let these given vectors stay as long as new ones, so that they outlast the replacement of their proposal."""
        names = set(map(name_given_vector, digests))
        for path in self._list_given_vectors():
            if path.name in names:
                path.touch()

    def _list_given_vectors(self) -> list[Path]:
        return list((self.root / REQUESTS / "proposals").glob(".*.model"))

    def _read(self, path: Path) -> bytes:
        try:
            return path.read_bytes()
        except FileNotFoundError as error:
            raise DataError(f"There is no {path}; create a site with: flobc site init NAME") from error
        except OSError as error:
            raise DataError(f"Cannot read {path}: {error.strerror}; check its permissions.") from error


def name_given_vector(digest: bytes) -> str:
    """Return the name of the file in which a researcher leaves a first vector among the proposals.

    The file is hidden, so that the site does not read it as a request.
    """
    return f".{get_model_name(digest)}"


def create_site(
    root: Path,
    name: str,
    address: str,
    datasets: Mapping[str, str],
    slots: int,
    standing: Iterable[str] = (),
    *,
    sizes: Mapping[str, int] | None = None,
) -> Card:
    """Write a new site's directory, with new keys.

    Args:
        root: The directory to create.
        name: The site's name in the federation.
        address: HOST:PORT at which other sites reach its validator, or an empty text if it never validates.
        datasets: The path of each data set, by name.
        slots: How many studies may run at once.
        standing: The ``code`` of each rule of standing consent. Every data set gets these rules.
        sizes: The numbers of examples that the card states, by data set.

    Returns:
        The site's public card.

    Raises:
        UsageError: If ``root`` is in use, or a name or the address is invalid. Nothing is written then.
    """
    require_new(root)

    seed = secrets.token_bytes(SEED_BYTES)
    keys = SiteSecrets(name, Identity.from_seed(seed), create_tls_key())
    card = create_card(keys, address, {**dict.fromkeys(datasets, 0), **(sizes or {})})

    rules = ", ".join(f"{{code: {code}}}" for code in standing)
    # In quotes, because Helm would read a name such as "no" as a truth value.
    dataset_entries = "".join(
        _DATASET.format(name=_quote(dataset), path=_quote(datasets[dataset]), rules=rules) for dataset in datasets
    )
    policy_text = _POLICY_HEAD.format(slots=slots)
    if dataset_entries:
        policy_text += f"datasets:\n{dataset_entries}"

    with new_directory(root) as folder:
        secrets_content = {"secrets": {"name": name, "key": seed.hex(), "tlsKey": keys.tls_key}}
        create_private_file(folder / SECRETS, "key", json.dumps(secrets_content, indent=2) + "\n")
        (folder / POLICY).write_text(policy_text)
        save_card(folder, card)
        for queue in QUEUES:
            (folder / REQUESTS / queue).mkdir(parents=True)
    return card


def _quote(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)


def create_card(keys: SiteSecrets, address: str, sizes: Mapping[str, int]) -> Card:
    """Return a site's card with a new certificate.

    Args:
        keys: The site's name, the key that signs the card, and the key of the certificate.
        address: HOST:PORT at which other sites reach its validator, or an empty text if it never validates.
        sizes: Every data set by name, with its number of examples, or 0 to state no size.

    Raises:
        UsageError: If a name or the address is invalid.
    """
    datasets = [f"{name}={size}" if size else name for name, size in sizes.items()]
    with explaining("The site cannot have this card"):
        validate_names(*sizes)
        certificate = create_certificate(keys.tls_key, keys.name, address, datetime.now(UTC))
        return build_card(keys.identity, keys.name, certificate, address, datasets)


def get_card_path(root: Path, name: str) -> Path:
    """Return where a site's card is stored."""
    return root / f"{name}.card"


def save_card(root: Path, card: Card) -> None:
    """Write a site's card into its directory."""
    write_atomically(get_card_path(root, card.name), [encode_document(card)])


def load_document[T](cls: type[T], path: Path) -> T:
    """Return the unchecked card or federation file that a user has named.

    Raises:
        DataError: If the file cannot be read, or is another kind of document.
    """
    try:
        data = path.read_bytes()
    except OSError as error:
        raise DataError(f"Cannot read {path}: {error.strerror}; check the path and its permissions.") from error

    kind = "card" if cls is Card else "federation file"
    with explaining(f"{path.name} is no {kind}", "ask its author for a copy"):
        return decode_document(cls, data, path.name)


def _add_sums(participation: Participation) -> Participation:
    """Return a participation with the terms of its sums, which a state of format 1 lacks. Its proof has them."""
    if participation.sums.trainers or participation.proof is None or not participation.updates:
        return participation
    return replace(participation, sums=build_sum_terms(decode_body(Proposal, participation.proof.proposal)))
