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
from flobc.protocol.releases import RELEASES
from flobc.protocol.versions import PAGE_FORMAT
from flobc.studies.page.results_page import render_results
from flobc.studies.results.figures import parse_figures
from flobc.studies.results.results import Results, SiteResult
from flobc.studies.site.study_export import verify_export
from flobc.study_proof.federation import Change, approve_version, build_next_version
from flobc.study_proof.record_files import describe_body
from flobc.study_proof.records import Report, Status, Stop, format_figures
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
    report = Report(derive("study"), derive("model"), "1.1.0+page.2", True, False, False, 0, "", figures)
    bodies = (
        report,
        replace(report, model=None, gap="privacy", figures=""),
        Status(report.study, "withdrawn", "Zürich objects"),
        Stop(report.study, "Wrong outcome"),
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
        shutil.unpack_archive(HERE.parent / "releases" / "1.0.0.tar.xz", folder)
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
    """The statistics are stored too, so that only a change of the page changes its digests."""
    figures = {kind: [draw_figures(kind, 150, seed=seed).model_dump_json() for seed in range(3)] for kind in KINDS}
    with unpacked_release() as release:
        return {"page_format": PAGE_FORMAT, "digests": hash_pages(figures, release), "figures": figures}


if __name__ == "__main__":
    fresh = {HERE / "masks.json": format_json(build_masks()), HERE / "studies.json": format_json(build_studies())}
    if any(versions["flobc-results"] == PAGE_FORMAT for versions in RELEASES.values()):
        print(
            f"pages.json stays, because page format {PAGE_FORMAT} is released; to change the page, raise PAGE_FORMAT."
        )
    else:
        fresh[HERE / "pages.json"] = format_json(build_pages())
    sys.exit(write_or_check(fresh, sys.argv[1:], "make vectors"))
