"""The first program in a pod with code: ``pod_entry SITE_IP COMMAND...``. It waits for the pod's NetworkPolicy.

Some network plugins apply a policy only after a pod has started, and others ignore it without a word. So the site
answers on a port that only the pod's policy closes.
"""

import os
import socket
import sys
import time

from flobc.ports.sites import CLOSED_PORT, EXIT_NO_PROXY, EXIT_NOT_ISOLATED, PROXY_PORT

_ISOLATION_TIMEOUT_S = 60.0
"""Plugins need a few seconds."""
_CONNECT_TIMEOUT_S = 0.25
"""Far more than a round trip in a cluster. Each start takes this long, because most plugins drop packets silently."""


def await_isolation(proxy: tuple[str, int], closed: tuple[str, int], patience_s: float = _ISOLATION_TIMEOUT_S) -> int:
    """Wait until the ``proxy`` address is reachable and the ``closed`` address is not, and then return 0.

    After ``patience_s`` seconds, return the exit code that says which of the two conditions has failed.
    """
    deadline_s = time.monotonic() + patience_s
    while True:
        has_proxy = _can_connect(proxy)
        if has_proxy and not _can_connect(closed):
            return 0
        if time.monotonic() >= deadline_s:
            return EXIT_NOT_ISOLATED if has_proxy else EXIT_NO_PROXY
        time.sleep(_CONNECT_TIMEOUT_S)


def _can_connect(address: tuple[str, int]) -> bool:
    try:
        socket.create_connection(address, _CONNECT_TIMEOUT_S).close()
    except OSError:
        return False
    return True


def main() -> None:
    """Become the command, or exit with a code that the site explains."""
    site, *command = sys.argv[1:]
    if code := await_isolation((site, PROXY_PORT), (site, CLOSED_PORT)):
        raise SystemExit(code)
    os.execvp(command[0], command)


if __name__ == "__main__":
    main()
