"""What the example applications do with their pools. tests/src/clients/pools.rs describes input and output."""

import itertools
import os
import sys
import threading
import time
from collections.abc import Callable


def report(line: str) -> None:
    # One system call, so that the lines of the threads are not mixed.
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def run(write: Callable[[int], None], sleep: Callable[[int], None]) -> None:
    """Writes rows in several threads, and runs the long queries that standard input requests."""
    workers, first_id = int(sys.argv[2]), int(sys.argv[3])
    pause = int(sys.argv[4]) / 1000

    def work(worker: int) -> None:
        for row in itertools.count(first_id + worker, workers):
            write(row)
            report(f"{worker} {row}")
            time.sleep(pause)

    for worker in range(workers):
        threading.Thread(target=work, args=[worker], daemon=True).start()
    for line in sys.stdin:
        sleep(int(line))
        report("slept")
