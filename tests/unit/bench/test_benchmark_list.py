"""One command lists the benchmarks, and the docs cite exactly those."""

import re

import pytest

from bench.__main__ import FOLDER, list_benchmarks, main


def test_each_benchmark_is_cited_and_each_cited_one_exists() -> None:
    text = " ".join(page.read_text(encoding="utf-8") for page in (FOLDER.parent / "docs").rglob("*.md"))
    cited = set(re.findall(r"python\s+-m\s+bench[\s.]+([a-z_]+)", text))
    assert cited == set(list_benchmarks())


def test_the_list_describes_each_benchmark_in_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    main()
    described = re.findall(r"^(\w+)  +\w.+\.$", capsys.readouterr().out, re.MULTILINE)
    assert described == list(list_benchmarks())


def test_invalid_name_is_refused_with_the_valid_ones() -> None:
    with pytest.raises(SystemExit, match=r"no benchmark 'support'.* speed,"):
        main("support")
