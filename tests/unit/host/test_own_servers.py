"""A user's clients find the secret of a server only at its address, and only while it runs."""

import os
from pathlib import Path

import pytest

from flobc.errors import UsageError
from flobc.host.own_servers import find_password, register_server
from flobc.host.process_ids import write_pid

ADDRESS = "127.0.0.1:1"


@pytest.fixture
def password(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (tmp_path / "password").write_text("generated\n")
    return tmp_path / "password"


def test_no_other_server_gets_the_password(password: Path, tmp_path: Path) -> None:
    write_pid(tmp_path / "pid", os.getpid())
    register_server("redis", ADDRESS, password, [tmp_path / "ended", tmp_path / "pid"])
    assert find_password("redis", ADDRESS) == "generated"
    assert find_password("kafka", ADDRESS) is None
    assert [find_password("redis", other) for other in ("127.0.0.2:1", "localhost:1", "x" * 999)] == [None] * 3

    (tmp_path / "pid").write_text(f"{os.getpid()} 0")  # another process has got the id
    assert find_password("redis", ADDRESS) is None


def test_notes_hold_no_secret_and_end_with_their_directory(password: Path, tmp_path: Path) -> None:
    register_server("redis", "127.0.0.1:2", tmp_path / "deleted", [])
    register_server("redis", ADDRESS, password, [])
    (note,) = (tmp_path / "cache" / "flobc" / "servers").iterdir()
    assert "generated" not in note.read_text()


def test_invalid_cache(password: Path, tmp_path: Path) -> None:
    (tmp_path / "cache").touch()
    assert find_password("redis", ADDRESS) is None
    with pytest.raises(UsageError, match="set XDG_CACHE_HOME to a writable folder"):
        register_server("redis", ADDRESS, password, [])
