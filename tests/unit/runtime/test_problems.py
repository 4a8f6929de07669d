"""All problems of a service are in one file, which survives a restart."""

import os
from pathlib import Path

import pytest

from flobc.runtime.problems import FILE_NAME, Problem, ProblemFile, read_problems


def list_sentences(directory: Path) -> list[str]:
    return [problem.sentence for problem in read_problems(directory)]


def test_a_report_replaces_only_its_own_kind_also_after_a_restart(tmp_path: Path) -> None:
    problems = ProblemFile(tmp_path)
    problems.report("floods", ["one flood", "another flood"])
    problems.report("backdoors", ["a backdoor"])
    assert list_sentences(tmp_path) == ["a backdoor", "one flood", "another flood"]

    problems = ProblemFile(tmp_path)
    problems.report("floods", [])
    assert read_problems(tmp_path) == [Problem("backdoors", "a backdoor")]
    assert read_problems(tmp_path, "floods") == []

    problems.report("backdoors", [])
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("content", [b"", b"\0\xff", b'[{"kind": "floods"}]'])
def test_a_damaged_file_does_not_keep_a_service_from_starting(tmp_path: Path, content: bytes) -> None:
    (tmp_path / FILE_NAME).write_bytes(content)
    ProblemFile(tmp_path).report("floods", ["a flood"])
    assert list_sentences(tmp_path) == ["a flood"]


def test_a_service_continues_if_the_file_cannot_be_written(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).mkdir()
    problems = ProblemFile(tmp_path)
    problems.report("floods", ["a flood"])
    assert problems.get("floods") == [Problem("floods", "a flood")]


def test_the_lasting_problems_of_release_3_0_are_kept_until_they_end(tmp_path: Path) -> None:
    (tmp_path / "backdoors").write_text("one backdoor\nanother backdoor\n")
    (tmp_path / "log-mismatch").write_text("a mismatch\n")
    os.utime(tmp_path / "log-mismatch", (7, 7))
    assert list_sentences(tmp_path) == ["one backdoor", "another backdoor", "a mismatch"]

    problems = ProblemFile(tmp_path)
    problems.report("backdoors", [])
    assert [(each.sentence, each.reported_s) for each in read_problems(tmp_path)] == [("a mismatch", 7)]

    problems.report("log-mismatch", [])
    assert read_problems(tmp_path) == []
