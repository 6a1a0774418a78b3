"""Delays and drops the packets between the first hosts of tests/support/hosts.rs. It runs in their router's namespace.

A TUN device is used because not every kernel has netem. Prints "ready" once packets are delayed, and the numbers of
forwarded and dropped packets on SIGTERM.
"""

import argparse
import fcntl
import heapq
import itertools
import json
import os
import random
import select
import signal
import struct
import subprocess
import sys
import time
from pathlib import Path

TUNSETIFF = 0x400454CA
IFF_TUN, IFF_NO_PI = 0x0001, 0x1000
DEVICE = "delay"
# The third byte of the destination in an IPv4 header, which is the number of the host.
HOST_BYTE = 18


def open_device(hosts: int) -> int:
    """Routes the packets between the test hosts through a new TUN device, and returns its descriptor."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
    for name in ["all", DEVICE]:
        Path(f"/proc/sys/net/ipv4/conf/{name}/rp_filter").write_text("0")
    commands = [f"link set {DEVICE} up txqueuelen 10000", f"route add default dev {DEVICE} table 200"]
    for source, target in itertools.permutations(range(hosts), 2):
        commands.append(f"rule add pref 200 iif m{source} to 10.77.{target}.0/24 table 200")
    for command in commands:
        subprocess.run(["ip", *command.split()], check=True)
    return device


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("delays_ms", type=int, nargs="+", help="the delay of packets to each host")
    parser.add_argument("--jitter-ms", type=int, default=0, help="the largest additional delay, which reorders packets")
    parser.add_argument("--loss-percent", type=float, default=0)
    parser.add_argument("--seed", type=int, default=0)
    return parser.parse_args()


def main() -> None:
    arguments = parse_arguments()
    delays_ms, draws = arguments.delays_ms, random.Random(arguments.seed)
    device, order = open_device(len(delays_ms)), itertools.count()
    waiting: list[tuple[float, int, bytes]] = []
    counts = {"forwarded": 0, "dropped": 0}

    def report(*_: object) -> None:
        print(json.dumps(counts), file=sys.stderr, flush=True)
        sys.exit()

    signal.signal(signal.SIGTERM, report)
    print("ready", file=sys.stderr, flush=True)
    while True:
        timeout = max(0.0, waiting[0][0] - time.monotonic()) if waiting else None
        if select.select([device], [], [], timeout)[0]:
            packet = os.read(device, 65536)
            is_routed = packet[0] >> 4 == 4 and packet[HOST_BYTE] < len(delays_ms)
            if is_routed and draws.random() * 100 < arguments.loss_percent:
                counts["dropped"] += 1
            elif is_routed:
                delay_ms = delays_ms[packet[HOST_BYTE]] + draws.random() * arguments.jitter_ms
                heapq.heappush(waiting, (time.monotonic() + delay_ms / 1000, next(order), packet))
        while waiting and waiting[0][0] <= time.monotonic():
            os.write(device, heapq.heappop(waiting)[2])
            counts["forwarded"] += 1


if __name__ == "__main__":
    main()
