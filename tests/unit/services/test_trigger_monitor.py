"""A validator service tests certified models with its own triggers, and tells its operator."""

import json
import logging
from contextlib import closing
from types import SimpleNamespace

import numpy as np
import pytest

from flobc.adapters.filesystem.key_files import create_key_file
from flobc.adapters.filesystem.stores import FileModels
from flobc.adapters.prometheus import Metrics
from flobc.errors import NotFoundError
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.learners.triggers import build_probes, measure_triggers
from flobc.learning.task_api.trigger_results import TriggerResult
from flobc.ops.doctor.local_system import check_health_issues
from flobc.ports.telemetry import Meter
from flobc.preparation.genesis_builder import prepare_chain
from flobc.runtime.problems import ProblemFile
from flobc.runtime.settings import ValidatorSettings
from flobc_validator.scoring_processes import ScoringProcesses
from flobc_validator.trigger_monitor import TriggerMonitor
from tests.support.hand_scheduler import HandScheduler
from tests.support.learners import bind
from tests.support.settings import make_settings
from tests.support.trigger_task import task


class Gauges(Meter):
    def __init__(self):
        self.values = []

    def set(self, name, value, **labels):
        self.values.append((name, value, labels))


def header(height, model):
    return SimpleNamespace(height=height, model=model)


def test_a_backdoor_is_reported_once_and_until_it_is_gone(tmp_path, caplog):
    caplog.set_level(logging.INFO)
    directory = tmp_path / "nodes" / "validator-1"
    directory.mkdir(parents=True)
    scheduler = HandScheduler()
    gauges = Gauges()
    monitor = TriggerMonitor(
        lambda share: [TriggerResult("idle", 0, 0, 0), TriggerResult("corner", 3, 0, share)],
        scheduler,
        gauges,
        ProblemFile(directory),
    )

    findings = []
    for height, share in enumerate((0.1, 0.5, 0.9, 0.1), 1):
        monitor.on_block(header(height, share))
        scheduler.run()
        findings.append([(item.level, item.check, item.message[:38]) for item in check_health_issues(tmp_path)])

    reported = [[("problem", "validator-1", f"Block {height}: The model may have a backdoor")] for height in (2, 3)]
    assert findings == [[], *reported, []]
    assert [(record.levelname, record.getMessage()[:7]) for record in caplog.records] == [
        ("ERROR", "Block 2"),
        ("INFO", "Block 4"),
    ]
    assert gauges.values == [("flobc_trigger_effect_ratio", share, {}) for share in (0.1, 0.5, 0.9, 0.1)]


def test_old_blocks_are_skipped_and_a_missing_model_stops_nothing(tmp_path, caplog):
    tested = []

    def measure(model):
        tested.append(model)
        raise NotFoundError("No node has the model.")

    scheduler = HandScheduler()
    monitor = TriggerMonitor(measure, scheduler, Meter(), ProblemFile(tmp_path))
    for height in range(1, 6):
        monitor.on_block(header(height, height))
    scheduler.run()
    assert tested == [1, 5]
    assert "Block 5 is not tested for backdoors: No node has the model." in caplog.text


@pytest.mark.slow
def test_a_scoring_process_reads_the_triggers_from_its_own_data_directory(tmp_path):
    prepared = prepare_chain(make_settings(task=task.name, trainers=2, validators=1), as_workload(task))
    digest = prepared.genesis.initial_model
    FileModels(tmp_path / "models").put(digest, prepared.initial_model)
    (tmp_path / "triggers.json").write_text(json.dumps({"high": [1e6, 0], "low": [-1e6, 0]}))
    create_key_file(tmp_path / "key")
    places = {"genesis": tmp_path, "data": tmp_path, "data_sets": tmp_path, "key": tmp_path / "key"}
    settings = ValidatorSettings(kafka="nowhere:1", index=0, shards=1, **places)
    with closing(ScoringProcesses(settings, prepared.genesis, Metrics())) as processes:
        found = processes.measure_triggers(digest)
    source = SimpleNamespace(directory=tmp_path)
    probes = build_probes(bind(task, task.load(source).validation), source)
    assert found == measure_triggers(bind(task, None), np.asarray(prepared.initial_model), probes)
    assert [item.trigger for item in found] == ["high", "low"]
