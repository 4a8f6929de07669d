"""Delay IP packets on a kernel without netem: ``python delay_line.py DEVICE SECONDS``.

The program creates a TUN device, and writes each packet that it reads from the device back after the delay. The device
accepts TCP segments of up to 64 KiB, as a network card does, so that even a bulk transfer needs few system calls.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

# from linux/if_tun.h
TUNSETIFF = 0x400454CA
TUNSETOFFLOAD = 0x400454D0
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
IFF_VNET_HDR = 0x4000
TUN_F_CSUM = 0x01
TUN_F_TSO4 = 0x02

MAX_PACKET_BYTES = 2**16 + 64
TICK_S = 0.001
"""Packets are read and written once per tick, because waking up for each packet would cost more CPU time."""


def open_device(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI | IFF_VNET_HDR))
    fcntl.ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)
    return device


def delay_packets(device: int, delay_s: float) -> None:
    """Return every packet to the device after ``delay_s``, give or take a tick. This never returns."""
    waiting: deque[tuple[float, bytes]] = deque()
    while True:
        select.select([device], [], [], max(0.0, waiting[0][0] - time.monotonic()) if waiting else None)
        now_s = time.monotonic()
        while waiting and waiting[0][0] <= now_s:
            os.write(device, waiting.popleft()[1])
        try:
            while True:
                waiting.append((now_s + delay_s - TICK_S / 2, os.read(device, MAX_PACKET_BYTES)))
        except BlockingIOError:
            time.sleep(TICK_S)


if __name__ == "__main__":
    opened = open_device(sys.argv[1])
    print("ready", flush=True)
    delay_packets(opened, float(sys.argv[2]))
