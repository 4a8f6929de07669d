"""What ``flobc study propose`` says if a first model cannot reach the validators of a study (STUDY-34)."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np

from flobc.cli.study_proposal import _give_vectors
from tests.support.studies import FEDERATION, build_proposal


def test_the_fold_without_the_proposer_s_site_is_named(tmp_path):
    (tmp_path / "requests" / "proposals").mkdir(parents=True)
    folds = [replace(build_proposal(f"without-{name}"), held_out=(name,)) for name in ("north", "south")]
    overview = SimpleNamespace(name="north", federation=FEDERATION)
    vectors = {bytes(32): np.zeros(3, np.float32)}

    warnings = []
    _give_vectors(SimpleNamespace(root=tmp_path), overview, folds, vectors, SimpleNamespace(warn=warnings.append))

    (warning,) = warnings
    assert "north has no validator in without-north to send it" in warning
    assert "--dir" not in warning
