"""What the shipped tasks have in common: their data is public."""

from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.capabilities import Suggestions


class PublicDataTask(TorchTask):
    """A task whose examples everybody may see, so that its chains have common examples by default (JOINT-3)."""

    has_public_data = True

    def suggest_settings(self, trainers: int) -> Suggestions:
        """Return that the common examples come from the task's data."""
        return Suggestions({"common_examples": "from-data"})
