"""The table of images that FLoBC uses and does not build. ``images.yaml`` explains its fields."""

from pathlib import Path

import yaml
from pydantic import BaseModel, ConfigDict

TABLE = Path(__file__).with_suffix(".yaml")


class Image(BaseModel):
    """What an image's Dockerfile says."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    image: str
    source: str
    distribution: str
    libc: str
    shell: str
    user: str = ""
    entrypoint: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    workdir: str = ""
    path: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    users: dict[str, str] = {}
    folders: dict[str, str] = {}
    writes: tuple[str, ...] = ()
    programs: tuple[str, ...] = ()
    busybox: tuple[str, ...] = ()


IMAGES = {name: Image(**facts) for name, facts in yaml.safe_load(TABLE.read_text()).items()}
