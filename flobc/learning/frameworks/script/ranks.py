"""The ranks of a script. They talk through ``torch.distributed``, so only the first one needs to reach the node."""

from typing import Any, cast

from torch import Tensor, distributed


class Ranks:
    """All processes of the script, or this one alone. All ranks must make the same calls in the same order."""

    def __init__(self) -> None:
        is_distributed = distributed.is_available() and distributed.is_initialized()
        self._count = distributed.get_world_size() if is_distributed else 1
        self.is_alone = self._count == 1
        self.is_first = self.is_alone or distributed.get_rank() == 0

        # The ranks get a group of their own, because the script's may use NCCL, which keeps a GPU busy while it waits.
        group = distributed.new_group(backend="gloo") if self._count > 1 else None
        self._group = cast("distributed.ProcessGroup | None", group)  # every rank is a member, so each gets a group

    def share[T](self, value: T) -> T:
        """Return the first rank's value."""
        values = [value]
        if self._group is not None:
            distributed.broadcast_object_list(values, src=0, group=self._group)
        return values[0]

    def share_tensor(self, tensor: Tensor) -> None:
        """Overwrite a tensor on the CPU with that of the first rank."""
        if self._group is not None:
            distributed.broadcast(tensor, src=0, group=self._group)

    def gather[T](self, value: T) -> list[T]:
        """Return the values of all ranks."""
        values: list[Any] = [value] * self._count
        if self._group is not None:
            distributed.all_gather_object(values, value, group=self._group)
        return values
