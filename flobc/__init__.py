"""FLoBC: federated learning whose every round is a block that anyone can verify."""

from flobc.version import __version__

__all__ = ["RunResult", "RunSettings", "__version__", "run"]


def __getattr__(name: str) -> object:
    """Load ``run`` and its types at first use, so that importing a part of the library stays cheap."""
    if name == "run":
        from flobc.simulation.runner import run  # noqa: PLC0415

        return run
    if name == "RunResult":
        from flobc.simulation.run_result import RunResult  # noqa: PLC0415

        return RunResult
    if name == "RunSettings":
        from flobc.config.run_settings import RunSettings  # noqa: PLC0415

        return RunSettings
    raise AttributeError(f"module 'flobc' has no attribute {name!r}")
