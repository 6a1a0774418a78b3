"""Delays the packets between the hosts of tests/support/hosts.rs. It runs in their router's namespace.

Usage: delay.py MILLISECONDS ...   the delay of packets to each host; a round trip takes the sum for both hosts

A TUN device is used because not every kernel has netem. Prints "ready" once packets are delayed.
"""

import fcntl
import heapq
import itertools
import os
import select
import struct
import subprocess
import sys
import time
from pathlib import Path

TUNSETIFF = 0x400454CA
IFF_TUN, IFF_NO_PI = 0x0001, 0x1000
DEVICE = "delay"
HOSTS = "10.77.0.0/17"
# The third byte of the destination in an IPv4 header, which is the number of the host.
HOST_BYTE = 18


def open_device(hosts: int) -> int:
    """Routes all forwarded packets through a new TUN device, and returns its descriptor."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
    for name in ["all", DEVICE]:
        Path(f"/proc/sys/net/ipv4/conf/{name}/rp_filter").write_text("0")
    commands = [f"link set {DEVICE} up txqueuelen 10000", f"route add default dev {DEVICE} table 200"]
    commands += [f"rule add pref 200 iif m{host} to {HOSTS} table 200" for host in range(hosts)]
    for command in commands:
        subprocess.run(["ip", *command.split()], check=True)
    return device


def main() -> None:
    delays = [int(milliseconds) / 1000 for milliseconds in sys.argv[1:]]
    device, order = open_device(len(delays)), itertools.count()
    waiting: list[tuple[float, int, bytes]] = []
    print("ready", file=sys.stderr, flush=True)
    while True:
        timeout = max(0.0, waiting[0][0] - time.monotonic()) if waiting else None
        if select.select([device], [], [], timeout)[0]:
            packet = os.read(device, 65536)
            if packet[0] >> 4 == 4 and packet[HOST_BYTE] < len(delays):
                heapq.heappush(waiting, (time.monotonic() + delays[packet[HOST_BYTE]], next(order), packet))
        while waiting and waiting[0][0] <= time.monotonic():
            os.write(device, heapq.heappop(waiting)[2])


if __name__ == "__main__":
    main()
