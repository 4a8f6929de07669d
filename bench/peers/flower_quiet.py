"""Switch off Flower's and Ray's telemetry, usage statistics and update checks. Import this before ``flwr``.

Flower and Ray also write small files. They go to a folder beside Flower's environment, not to the home directory.
"""

import os
import sys
from pathlib import Path

os.environ.update(
    FLWR_TELEMETRY_ENABLED="0",
    FLWR_DISABLE_UPDATE_CHECK="1",
    FLWR_HOME=str(Path(sys.prefix).parent / "flwr_home"),
    RAY_USAGE_STATS_ENABLED="0",
    RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO="0",  # silences a warning about absent accelerators
)
