"""A process never chooses machine code that its processor lacks."""

from pathlib import Path

import pytest

from flobc.host.processor_levels import list_processor_levels

HASWELL = "flags : cx16 lahf_lm pni popcnt sse4_1 sse4_2 ssse3 abm avx avx2 bmi1 bmi2 f16c fma movbe xsave aes"


@pytest.mark.parametrize(
    ("text", "levels"),
    [
        (f"processor : 0\n{HASWELL}\n", ["x86-64-v3", "generic"]),
        (HASWELL.replace(" fma", ""), ["generic"]),
        ("Features : fp asimd aes\n", ["generic"]),
        (None, ["generic"]),
    ],
)
def test_a_level_needs_all_its_flags(tmp_path: Path, text: str | None, levels: list[str]) -> None:
    if text is not None:
        (tmp_path / "cpuinfo").write_text(text)
    assert list_processor_levels(tmp_path / "cpuinfo") == levels
