"""No step is made from fewer updates than the minimum, and the chain says so."""

import pytest

import flobc
from flobc.analysis.problem_notices import NoticeWatch
from flobc.chain.annotations import SiteNodes
from flobc.chain.readers import open_chain
from flobc.chain.verification import verify_chain
from flobc.studies.results.methods import describe_training


@pytest.mark.parametrize(("scoring", "attack"), [("joint", "nan"), ("alone", "sign_flip"), ("none", "nan")])
@pytest.mark.parametrize(("minimum", "used"), [(3, 3), (4, 0)])
def test_a_rejected_update_does_not_count(tmp_path, scoring, attack, minimum, used):
    """ROUND-19."""
    run = {
        "task": "examples.numpy_task:task",
        "trainers": 4,
        "validators": 1,
        "scoring": scoring,
        "min_updates": minimum,
    }
    flobc.run(
        scenario={"run": run, "attacks": {"trainers": [f"{attack}@25%"]}},
        rounds=3,
        workers=1,
        directory=tmp_path / "run",
    )

    reader = open_chain(tmp_path / "run")
    blocks = [reader.block(height) for height in (1, 2, 3)]
    assert sum(item.share > 0 for item in blocks[0].body.decisions) == used
    assert (blocks[-1].header.model == reader.genesis.initial_model) == (not used)
    notices = NoticeWatch(reader.genesis.params, blocks).list_notices()
    assert [notice.parties for notice in notices if notice.cause == "too_few"] == [()] * (not used)
    held_back = {item.trainer for item in blocks[-1].body.decisions if item.is_held_back}
    assert not any(held_back.intersection(notice.parties) for notice in notices)
    assert len(verify_chain(reader, full=True).recomputed) == 3

    sites = [SiteNodes(key.hex(), key, None) for key in reader.genesis.trainers]
    methods, remarks, _ = describe_training(reader, sites, 0)
    assert ("took no step in 3 rounds" in " ".join(methods)) == (not used)
    assert sum("left out" in " ".join(each) for each in remarks.values()) == 1
