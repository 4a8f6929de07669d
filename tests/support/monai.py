"""MONAI beside the newest torch."""

from importlib import import_module
from types import ModuleType
from unittest import mock


def import_monai() -> ModuleType:
    """Import it, which takes five seconds.

    MONAI 1.6 decorates one class with ``torch.jit.interface``, which torch 2.16 has dropped with TorchScript. No test
    uses TorchScript, so the class stays as it is. The tutorial installs an older torch instead, as users must.
    """
    with mock.patch("torch.jit.interface", lambda kind: kind, create=True):
        return import_module("monai")
