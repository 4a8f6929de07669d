"""Every rule has a test, and every rule that is cited exists."""

import re
from pathlib import Path
from typing import get_args

import pytest

from flobc.adapters.grpc.stubs import BLOBS, LEDGER
from flobc.protocol.messages import Record
from flobc.study_proof.federation import Approval, Card
from flobc.study_proof.records import RecordBody

ROOT = Path(__file__).parents[2]
RULE = r"(?:WIRE|CHAIN|ROUND|JOINT|SYNC|TRUST|AGG|PRIV|MASK|STUDY|RESULTS)-W?\d+"
RANGE = re.compile(rf"({RULE})(?: to |\.\.)({RULE})")


def split(rule: str) -> tuple[str, int]:
    prefix, number = re.fullmatch(r"(.*?)(\d+)", rule).groups()
    return prefix, int(number)


def find_cited(text: str) -> set[str]:
    """Rules named in a text; "SYNC-6 to SYNC-8" names three."""
    cited = set(re.findall(RULE, text))
    for first, last in RANGE.findall(text):
        (prefix, start), (_, end) = split(first), split(last)
        cited.update(f"{prefix}{number}" for number in range(start, end + 1))
    return cited


def read(folder: str, pattern: str) -> dict[str, str]:
    return {str(path.relative_to(ROOT)): path.read_text(encoding="utf-8") for path in (ROOT / folder).rglob(pattern)}


SPEC = read("spec", "*.md")
DEFINED = [rule for text in SPEC.values() for rule in re.findall(rf"^- \*\*({RULE})\*\*", text, re.MULTILINE)]
TESTED = {rule for text in read("tests", "test_*.py").values() for rule in find_cited(text)}
CITING = {**SPEC, **read("flobc", "*.py"), **read("services", "*.py"), **read("tests", "*.py")}


def test_rules_are_defined_once():
    assert len(DEFINED) == len(set(DEFINED)) > 70


@pytest.mark.parametrize("rule", sorted(set(DEFINED), key=split))
def test_every_rule_is_cited_by_a_test(rule):
    assert rule in TESTED


def test_every_cited_rule_exists():
    defined = set(DEFINED)
    assert {
        (path, rule) for path, text in CITING.items() for rule in re.findall(RULE, text) if rule not in defined
    } == set()


def test_the_table_of_records_has_every_kind():
    page = (ROOT / "spec/RECORDS.md").read_text()
    assert [kind.__name__ for kind in get_args(Record) if f"\n| {kind.__name__} |" not in page] == []


def test_the_table_of_records_has_all_that_sites_sign_and_every_call():
    signed = [kind.__name__ for kind in (*get_args(RecordBody), Card, Approval)]
    calls = [f"{service.name}/{method.name}" for service in (LEDGER, BLOBS) for method in service.methods]
    page = (ROOT / "spec/RECORDS.md").read_text()
    assert [name for name in (*signed, *calls) if f"\n| {name} |" not in page] == []
