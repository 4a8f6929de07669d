"""The first program in a sandbox: ``sandbox_entry.py CHANNEL PORTS COMMAND...``. See ``sandbox_network.py``.

It sends the site the counters of the sandbox's network and a listener for each port, and becomes the command. A fork
stays, and sends a new socket for each byte from the site. It imports nothing from FLoBC, so that it starts fast.
"""

import os
import socket
import sys
from contextlib import suppress


def main() -> None:
    """Send the site its sockets, and become the command."""
    descriptor, ports, *command = sys.argv[1:]
    with socket.socket(fileno=int(descriptor)) as channel:
        socket.send_fds(channel, [b"."], [os.open("/proc/net/snmp", os.O_RDONLY)])
        for port in ports.split(","):
            with socket.create_server(("127.0.0.1", int(port))) as listener:
                socket.send_fds(channel, [b"."], [listener.fileno()])

        if os.fork() == 0:
            with suppress(ConnectionError):  # the site has ended
                while channel.recv(1):
                    with socket.socket() as unconnected:
                        socket.send_fds(channel, [b"."], [unconnected.fileno()])
            return

    os.execv(command[0], command)


if __name__ == "__main__":
    main()
