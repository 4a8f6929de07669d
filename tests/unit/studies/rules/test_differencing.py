"""A site compares the patients behind its counts with those of its earlier reports (STUDY-17)."""

import csv
import json
from hashlib import sha256
from itertools import combinations

import numpy as np
import pytest

from flobc.learning.data.task_uri import TaskUri
from flobc.studies.results.disclosure import release
from flobc.studies.results.measuring import describe_site
from flobc.studies.results.patient_sets import BUCKETS, discloses_few
from flobc.studies.rules.checks import Check
from flobc.studies.rules.differencing import describe_cohort
from flobc.studies.rules.disclosure import judge_check
from flobc.studies.rules.policy import DatasetPolicy
from flobc.studies.site.proposal_disclosure import Sample, describe_data


def draw_rows(count=600, seed=0):
    """The first three patients have stage c, and are the only ones of 60. Three of the 12 on dialysis are men."""
    generator = np.random.default_rng(seed)
    return [
        {
            "stage": "c" if row < 3 else "b" if row < 60 else "a",
            "age": 60 if row < 3 else generator.choice([*range(30, 60), *range(61, 90)]),
            "sex": "mf"[row > 102 if 100 <= row < 112 else generator.integers(2)],
            "dialysis": "yes" if 100 <= row < 112 else "no",
            "ward": generator.choice(list("uvwxyz")),
            "died": generator.choice(["no", "no", "yes"]),
        }
        for row in range(count)
    ]


ROWS = draw_rows()


class Hospital:
    def __init__(self, folder):
        self.path = folder / "a.csv"
        self.earlier = {}

    def answer(self, *where, rows=ROWS, drop=()):
        with self.path.open("w", newline="") as file:
            csv.writer(file).writerows([rows[0], *(row.values() for row in rows)])
        figures = describe_site(TaskUri("a.csv", "died", where=where, drop=drop), self.path.parent, 5)
        data, chosen = (sha256(each).hexdigest() for each in (self.path.read_bytes(), repr(where).encode()))
        found = Check(data=data, rows=chosen, patients=figures.flow.patients, trained=99, validated=99, figures=figures)
        found = Check.model_validate_json(found.model_dump_json())
        check = judge_check(found, DatasetPolicy(path="a.csv"), self.earlier, trains=False)
        self.earlier[f"study-{len(self.earlier)}"] = describe_cohort(check)
        return check


@pytest.fixture
def site(tmp_path):
    return Hospital(tmp_path)


@pytest.mark.parametrize(
    ("studies", "named"),
    [
        ([(), ("stage!=c",)], "study-0,"),
        ([(), ("stage=b",)], "study-0,"),
        ([("ward=u",), ("age>=60",), ("age>60",)], "in study-1, so"),
        ([("age<60",), ("age>60",)], "study-0,"),
        ([(), ("sex=f", "dialysis=yes")], "study-0,"),
    ],
)
def test_criteria_that_single_out_few_patients_need_a_steward(site, studies, named):
    *before, last = (site.answer(*where) for where in studies)
    assert not any(check.doubts for check in before)
    assert named in last.doubts[0].sentence


@pytest.mark.parametrize(
    "rows",
    [ROWS[:-1], ROWS[:-4], [*ROWS[:-1], ROWS[-1] | {"age": 99}], [row | {"note": "-"} for row in ROWS[:-2]]],
)
def test_a_table_with_few_changes_needs_a_steward(site, rows):
    site.answer()
    assert site.answer(rows=rows).doubts


def test_a_table_hides_the_column_that_earlier_criteria_would_open(site):
    site.answer("stage=b")
    assert "stage" in site.answer().figures.withheld_parts


def test_a_new_export_does_not_open_a_hidden_cell(site):
    site.answer()
    assert site.answer("stage=b", rows=[row | {"note": "-"} for row in ROWS]).doubts


@pytest.mark.parametrize(("where", "rows"), [((), ROWS), ((), ROWS[::-1]), (("age>0",), ROWS), ((), ROWS[:-50])])
def test_the_same_patients_and_many_others_need_none(site, where, rows):
    site.answer()
    assert not site.answer(*where, rows=rows).doubts


def test_a_series_of_ordinary_subgroups_needs_none(site):
    criteria = ["sex=f", "sex=m", "age>=65", "age<65", "age>=75", "age<50", *(f"ward={ward}" for ward in "uvwxyz")]
    site.answer()
    assert [each for each in criteria if site.answer(each).doubts] == []


def test_a_subgroup_hides_only_the_column_that_would_count_few_others(site):
    rows = ROWS[3:]
    site.answer(rows=rows)
    check = site.answer("sex=f", rows=rows)
    assert [(each.level, each.sentence.split(": ")[1]) for each in check.findings] == [("note", "dialysis.")]
    released = release(check.figures, 5, describe_data(TaskUri("a.csv", "died"), Sample(site.path), is_private=False))
    assert [each.name for each in released.columns if not any(cell.count for cell in each.cells)] == ["dialysis"]
    assert "sketch" not in json.dumps(released.model_dump())
    assert site.answer("sex=f", rows=rows) == check


def test_two_hidden_cells_do_not_add_up_to_a_shown_one(site):
    rows = [row | {"ward": "t", "sex": "fm"[place % 2]} if place < 8 else row for place, row in enumerate(ROWS)]
    checks = [site.answer(*where, rows=rows) for where in ((), ("sex=f",), ("sex=m",))]
    assert ["ward" in each.figures.withheld_parts for each in checks] == [False, True, True]


def test_the_search_finds_what_trying_all_small_sets_finds():
    """Four random unions of eight groups, which have 1 to 9 patients each."""
    generator = np.random.default_rng(0)
    answers = []
    while len(answers) < 150:
        sizes = generator.integers(1, 10, 8)
        sets = generator.integers(2, size=(4, 8))
        small = [list(each) for n in range(1, 5) for each in combinations(range(8), n) if sizes[list(each)].sum() < 5]
        before, after = (
            any(np.linalg.matrix_rank(np.delete(known, each, 1)) < np.linalg.matrix_rank(known) for each in small)
            for known in (sets[:3], sets)
        )
        if not before:
            sketches = np.pad(np.repeat(sets, sizes, 1), ((0, 0), (0, BUCKETS - sizes.sum())))
            assert discloses_few(sketches[:3], sketches[3:], 5) == after
            answers.append(after)
    assert 10 < sum(answers) < 140


def test_an_approved_difference_does_not_describe_its_patient_even_if_it_is_repeated(site):
    rows = [ROWS[0] | {"stage": "a"}, *ROWS[3:]]
    site.answer(rows=rows)
    first, again = (site.answer("age!=60", rows=rows) for _ in range(2))
    assert first.doubts
    for check in (first, again):
        assert {"sex", "ward", "stage", "dialysis"} <= {*check.figures.withheld_parts}


def test_an_approved_difference_does_not_describe_its_patient_by_a_later_column(site):
    rows = [ROWS[0] | {"stage": "a"}, *ROWS[3:]]
    site.answer(rows=rows, drop=("sex",))
    site.answer("age!=60", rows=rows, drop=("sex",))
    assert "sex" not in site.answer("age!=60", rows=rows).figures.withheld_parts
    assert "sex" in site.answer(rows=rows).figures.withheld_parts
