"""A site compares the first model that it receives with the one that the study's task builds (STUDY-34)."""

from dataclasses import replace

import numpy as np
import pytest

from flobc.adapters.filesystem.stores import encode_model
from flobc.errors import DataError
from flobc.learning.task_api.computed_tensors import compute_sketch
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.task import TensorInfo, compute_tensor_digest
from flobc.learning.tasks.synthetic import TrivialTask
from flobc.studies.site.directory import SiteDirectory, name_given_vector
from flobc.studies.site.job_folder import MODELS, JobPlan, write_job_input
from flobc.studies.site.proposal_disclosure import Sample
from flobc.studies.site.proposing import Terms, build_proposal
from flobc_site.first_vectors import Source, obtain_first_vectors
from flobc_site.job import Job
from tests.support.studies import FEDERATION

PLAN = JobPlan(trains=True, is_external=False, min_patients=5, has_validation=False, environment={})
SMALL = "synthetic:examples=400,features=2,classes=2"
LARGE = "synthetic:parameters=300000"
"""No proposal has room for it."""
TABLE = np.sin(np.arange(1000, dtype="<f4"))


def propose(task, change):
    """Return a proposal whose first model is ``change`` of the task's own, and that model."""
    large = {}
    terms = Terms("risk", "Risk", "patients", 0)
    proposal = build_proposal(FEDERATION.newest, terms, task, {}, Sample(None), on_too_large=large.__setitem__)
    first_model = change(large.get(proposal.genesis.initial_model, np.frombuffer(proposal.first_model, "<f4")).copy())

    digest = compute_model_digest(first_model, proposal.genesis.model.chunk_size)
    assert digest != proposal.genesis.initial_model
    fields = {"first_model_sketch": compute_sketch(first_model)} if large else {"first_model": first_model.tobytes()}
    return replace(proposal, genesis=replace(proposal.genesis, initial_model=digest), **fields), first_model


@pytest.fixture
def open_job(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # a job changes the working directory

    def open_job(proposal, models=()):
        write_job_input(tmp_path / "input", proposal, PLAN, models)
        return Job(tmp_path / "input", tmp_path / "data")

    return open_job


def round_otherwise(vector):
    return np.nextafter(vector, np.float32(np.inf), where=vector != 0, out=vector)


def choose_one_weight(vector):
    vector[1] += 0.05 * np.abs(vector).mean()
    return vector


def list_topics(job):
    return [finding.topic for finding in job.check().findings if finding.level != "note"]


@pytest.mark.parametrize("task", [SMALL, LARGE])
def test_another_processor_is_not_reported(open_job, task):
    proposal, first_model = propose(task, round_otherwise)
    job = open_job(proposal)
    assert "model" not in list_topics(job)
    job.require_announced(first_model)


@pytest.mark.parametrize(("task", "change"), [(SMALL, choose_one_weight), (LARGE, np.flip)])
def test_chosen_weights_are_reported_and_left_to_the_steward(open_job, task, change):
    proposal, first_model = propose(task, change)
    job = open_job(proposal)
    assert "model" in list_topics(job)

    # The check that the steward saw may have run on another processor, and passed.
    with pytest.raises(DataError, match="not the one that its task builds"):
        job.require_announced(first_model)
    job.plan = PLAN.model_copy(update={"accepts_other_model": True})
    job.require_announced(first_model)


def test_invalid_first_model_that_its_sketch_hides(open_job):
    proposal, first_model = propose(LARGE, choose_one_weight)
    job = open_job(proposal)
    assert "model" not in list_topics(job)
    with pytest.raises(DataError, match="not the one that its task builds"):
        job.require_announced(first_model)


def test_a_site_keeps_a_given_model_while_a_study_needs_it(open_job, tmp_path):
    proposal, first_model = propose(LARGE, round_otherwise)
    digest = proposal.genesis.initial_model
    given = tmp_path / "requests" / "proposals" / name_given_vector(digest)
    given.parent.mkdir(parents=True)
    given.write_bytes(encode_model(first_model))
    directory = SiteDirectory(tmp_path)

    job = open_job(proposal, directory.list_models())
    assert np.array_equal(job.find_first_vector(digest), first_model)

    given_s = given.stat().st_mtime
    for needed, now_s, stays in (([], given_s, True), ([digest], given_s + 1e6, True), ([], given_s + 1e6, False)):
        directory.drop_given_vectors(needed, now_s)
        assert given.exists() == stays


def test_invalid_link_in_place_of_a_given_model_copies_no_secret(open_job, tmp_path):
    proposal, _ = propose(LARGE, round_otherwise)
    (tmp_path / "secrets.json").write_text("keys")
    given = tmp_path / name_given_vector(proposal.genesis.initial_model)
    given.symlink_to(tmp_path / "secrets.json")

    open_job(proposal, [given])
    assert not any((tmp_path / "input" / MODELS).iterdir())


@pytest.fixture
def propose_table(monkeypatch):
    """Return a function that proposes a task with a computed table. Afterwards, the task computes ``TABLE``."""
    describe = TrivialTask.model_info
    monkeypatch.setattr("flobc_site.job.rehearse_export", lambda *_: None)  # this task cannot write the table

    def compute(table, is_stored):
        digest = compute_tensor_digest("float32", table.shape, table.tobytes())
        values = table.tobytes() if is_stored else b""
        tensor = TensorInfo("table", table.shape, "float32", "frozen", digest, compute_sketch(TABLE), values)
        monkeypatch.setattr(
            TrivialTask, "model_info", lambda task: replace(describe(task), tensors=(*describe(task).tensors, tensor))
        )

    def propose_table(change, *, is_stored=True, is_stored_here=True):
        compute(change(TABLE.copy()), is_stored)
        terms = Terms("risk", "Risk", "patients", 0)
        proposal = build_proposal(FEDERATION.newest, terms, "synthetic:parameters=100", {}, Sample(None))
        compute(TABLE, is_stored_here)
        return proposal

    return propose_table


def test_a_table_from_another_processor_is_not_reported(open_job, propose_table):
    check = open_job(propose_table(round_otherwise)).check()
    assert check.error is None
    assert "model" not in [finding.topic for finding in check.findings]


@pytest.mark.parametrize("is_stored", [True, False])
def test_invalid_chosen_table_beside_an_honest_sketch(open_job, propose_table, is_stored):
    error = open_job(propose_table(np.flip, is_stored=is_stored)).check().error
    assert "frozen tensor table" in error.sentence


def test_invalid_digest_of_another_table_than_the_stored_one(open_job, propose_table):
    chosen = propose_table(np.flip).genesis.model
    proposal = propose_table(round_otherwise)
    error = open_job(replace(proposal, genesis=replace(proposal.genesis, model=chosen))).check().error
    assert "frozen tensor table" in error.sentence


def test_invalid_chosen_table_that_arrives_after_the_consent(open_job, propose_table, tmp_path):
    proposal = propose_table(np.flip)
    given = tmp_path / name_given_vector(proposal.genesis.computed_tensors)
    given.write_bytes(proposal.computed_tensors)
    open_job(replace(proposal, computed_tensors=b""), [given])

    with pytest.raises(DataError, match="frozen tensor table"):
        obtain_first_vectors(tmp_path / "input", tmp_path / "data", Source((), None, proposal.genesis), None)


def test_invalid_table_with_the_digest_of_the_first_model(open_job, propose_table, tmp_path):
    proposal = propose_table(np.copy)
    genesis = replace(proposal.genesis, computed_tensors=proposal.genesis.initial_model)
    open_job(replace(proposal, genesis=genesis, computed_tensors=b""))

    with pytest.raises(DataError, match="frozen tensor table"):
        obtain_first_vectors(tmp_path / "input", tmp_path / "data", Source((), None, genesis), None)


def test_the_digest_of_a_table_that_no_chain_stores_is_said_to_be_unconfirmed(open_job, propose_table):
    check = open_job(propose_table(round_otherwise, is_stored=False, is_stored_here=False)).check()
    (note,) = (finding for finding in check.findings if finding.topic == "model")
    assert note.level == "note"
    assert "such as table, are unconfirmed" in note.sentence
