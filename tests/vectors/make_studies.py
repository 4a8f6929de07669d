"""Write the vectors of masks, of cards and reports, and of the results page. All bytes are in hex.

Usage: python -m tests.vectors.make_studies [--check]
"""

import json
import shutil
import sys
from contextlib import contextmanager
from dataclasses import asdict, replace
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory

from flobc.protocol.encoding import encode
from flobc.protocol.identity import Identity
from flobc.protocol.masking import Cohort, CohortTrainer, Party, Seeds, deal
from flobc.protocol.versions import PAGE_FORMAT, PROTOCOL_VERSION, RELEASES, find_protocol_release
from flobc.studies.page.results_page import render_results
from flobc.studies.results.figures import parse_figures
from flobc.studies.results.results import Results, SiteResult
from flobc.studies.site.study_export import verify_export
from flobc.study_proof.federation import Change, approve_version, build_next_version
from flobc.study_proof.record_files import describe_body
from flobc.study_proof.records import Report, Status, Stop, format_figures
from tests.releases.files import get_stored_path
from tests.support.simulated_patients import KINDS, draw_figures
from tests.support.studies import CARDS, FEDERATION, KEYS, NAMES, sign
from tools.generated import write_or_check

HERE = Path(__file__).resolve().parent
_PART_BYTES = 40
"""More than two blocks of AES, so that the counter shows."""


def derive(text):
    return sha256(text.encode()).digest()


def format_json(data):
    return json.dumps(data, indent=1, default=bytes.hex) + "\n"


def build_masks():
    """MASK-5, MASK-6: three trainers deal their seeds to four validators. Members are in ascending order of key."""
    keys = sorted(Identity.from_seed(derive(f"member {index}")).public_key for index in range(7))
    secrets = {key: derive(f"masking {key.hex()}") for key in keys}
    masking = {key: Identity.from_seed(secret) for key, secret in secrets.items()}
    members = [{"key": key, "masking_secret": secrets[key], "masking_key": masking[key].public_key} for key in keys]
    trainers = {key: CohortTrainer(masking[key].public_key, 1) for key in keys[:3]}
    cohort = Cohort(trainers, {key: masking[key].public_key for key in keys[3:]}, (1,))
    base = derive("base")
    dealings = [deal(Party(key, masking[key], base, cohort), 3) for key in trainers]
    masks = [
        {"seed": seed, "part": part, "mask": next(Seeds((seed,), ()).expand(part, _PART_BYTES))[1]}
        for seed, part in zip(dealings[0].seeds.added, (0, 1, 258), strict=True)
    ]
    return {
        "base": base,
        "trainers": [member | asdict(dealing) for member, dealing in zip(members, dealings, strict=False)],
        "validators": members[3:],
        "masks": masks,
    }


def build_studies():
    """STUDY-25: a federation that removes west, and records of north as a folder shows them."""
    version = build_next_version(FEDERATION.first, remove=["west"])
    approvals = tuple(approve_version(KEYS[name], version).approvals[0] for name in NAMES[:3])
    flow = {"patients": 120, "train": None, "validation": None, "test": None}
    figures = format_figures({"rows": "all", "min_patients": 5, "flow": flow})

    report = Report(
        study=derive("study"),
        model=derive("model"),
        software="1.1.0+page.2",
        is_external=True,
        may_have_trained=False,
        has_changed_data=False,
        recomputed=0,
        gap="",
        figures=figures,
    )
    bodies = (
        report,
        replace(report, model=None, gap="privacy", figures=""),
        Status(report.study, "withdrawn", "Zürich objects"),
        Stop(report.study, "Wrong outcome", derive("start")),
    )

    return {
        "cards": [{"secret": derive(name), "bytes": encode(CARDS[name])} for name in NAMES],
        "federation_id": FEDERATION.id,
        "federation": asdict(replace(FEDERATION, changes=(Change(version, approvals),))),
        "records": list(map(describe_record, bodies)),
    }


def describe_record(body):
    record = sign("north", body)
    shown = describe_body(body) | {"signature": record.signature}
    return {"kind": record.kind, "site": record.site, "shown": shown, "id": record.digest, "bytes": encode(record)}


@contextmanager
def unpacked_release():
    with TemporaryDirectory() as folder:
        shutil.unpack_archive(get_stored_path(), folder)
        yield Path(folder)


def hash_pages(figures, release):
    """RESULTS-13: return the digests of the pages for these sites' statistics, and for a release's stored study."""
    pages = {"stored": verify_export(release / "results").results}
    for kind, texts in figures.items():
        sites = [SiteResult(NAMES[at], parse_figures(text), is_external=not at) for at, text in enumerate(texts)]
        pages[kind] = Results(kind, "A purpose", "training", (*sites, SiteResult("west", None, "withdrew")))
    return {
        f"{name}/{path}": sha256(content).hexdigest()
        for name, results in pages.items()
        for path, content in render_results(results).items()
    }


def build_pages():
    """The statistics are stored too, so that only a change of the page changes its digests.

    Of a released page format, only the digests of the stored study change, with the files of a new protocol version.
    """
    if any(release.page_format == PAGE_FORMAT for release in RELEASES.values()):
        pages = json.loads((HERE / "pages.json").read_text())
        with unpacked_release() as release:
            is_pinned = find_protocol_release(PROTOCOL_VERSION) is not None
            return pages | {"digests": pages["digests"] | ({} if is_pinned else hash_pages({}, release))}

    figures = {kind: [draw_figures(kind, 150, seed=seed).model_dump_json() for seed in range(3)] for kind in KINDS}
    with unpacked_release() as release:
        return {"page_format": PAGE_FORMAT, "digests": hash_pages(figures, release), "figures": figures}


if __name__ == "__main__":
    vectors = {"masks": build_masks(), "studies": build_studies(), "pages": build_pages()}
    fresh = {HERE / f"{name}.json": format_json(data) for name, data in vectors.items()}
    sys.exit(write_or_check(fresh, sys.argv[1:], "make vectors"))
