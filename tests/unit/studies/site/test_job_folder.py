"""A site writes a study's code so that it has the proposed digest."""

from pathlib import Path

from flobc.learning.user_code.task_code import compute_code_digest, find_task_code
from flobc.studies.site.job_folder import CODE, JobPlan, write_job_input
from tests.support.studies import build_proposal

APP = f"flower:{Path(__file__).parents[4] / 'examples/flower/digits-app'}"


def test_a_flower_app_keeps_its_digest(tmp_path):
    """CHAIN-30. Its dependencies are both in its own file and in the proposal's requirements."""
    code = find_task_code(APP)
    plan = JobPlan(trains=True, is_external=False, min_patients=5, has_validation=False, environment={})
    write_job_input(tmp_path, build_proposal(files=code.read_files(), requirements=code.requirements), plan, ())
    assert code.requirements
    assert compute_code_digest(f"flower:{tmp_path / CODE}") == compute_code_digest(APP)
