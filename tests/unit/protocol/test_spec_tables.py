from tests.support.tables import PAGE, render


def test_the_table_of_the_specification_is_what_the_code_computes() -> None:
    assert render() == PAGE.read_text(encoding="utf-8"), "run python -m tests.support.tables"
