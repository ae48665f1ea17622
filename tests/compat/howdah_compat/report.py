"""Counts the results of the checks and prints them."""

import json
import os
import signal
import time
import traceback
from collections.abc import Callable
from types import FrameType
from typing import Any

from howdah_compat.process import ClusterError, NotInstalledError

Log = Callable[[str], None]

PASSED, FAILED, NOT_PERFORMED = 0, 1, 2


class TimeLimitExceededError(BaseException):
    """Not an Exception, so that no check handles it as its own error; cleanup still runs."""


class Report:
    def __init__(self) -> None:
        self.passed = 0
        self.failures: list[str] = []
        self.not_observed = 0

    def check(self, ok: object, subject: str, problem: str) -> None:
        if ok:
            self.passed += 1
        else:
            self.failures.append(f"{subject}: {problem}")

    def check_equal(self, subject: str, recorded: Any, current: Any) -> None:
        problem = f"was {json.dumps(recorded)}, is {json.dumps(current)}"
        self.check(recorded == current, subject, problem)

    def print_failures(self) -> None:
        for failure in self.failures:
            print(f"FAILED  {failure}")

    def finish(self, name: str) -> int:
        """Prints the failures and a summary. Returns the exit code."""
        self.print_failures()
        total = self.passed + len(self.failures)
        optional = f", {self.not_observed} optional keys not observed" if self.not_observed else ""
        print(f"{name}: {self.passed} of {total} checks passed{optional}", flush=True)
        return FAILED if self.failures else PASSED


def progress_log() -> Log:
    """Returns a function that prints a message with the time since the start."""
    start = time.monotonic()

    def log(message: str) -> None:
        print(f"{time.monotonic() - start:6.1f} s  {message}", flush=True)

    return log


def finish_incomplete(report: Report, name: str, problem: str) -> int:
    report.print_failures()
    print(f"FAILED  {problem}\n{name}: the checks could not be completed", flush=True)
    return FAILED


def run_checks(report: Report, checks: Callable[[], None], name: str) -> int:
    """Runs checks within the time limit of LIMIT seconds (default: 900). Returns the exit code."""
    seconds = int(os.environ.get("LIMIT", "900"))

    def stop(_signal: int, _frame: FrameType | None) -> None:
        raise TimeLimitExceededError(f"the time limit of {seconds} s expired (set LIMIT)")

    signal.signal(signal.SIGALRM, stop)
    signal.alarm(seconds)
    try:
        checks()
    except (ClusterError, TimeLimitExceededError) as error:
        return finish_incomplete(report, name, str(error))
    except NotInstalledError as error:
        print(f"SKIPPED  {error}")
        return report.finish(name) or NOT_PERFORMED
    except (LookupError, TypeError, ValueError) as error:
        # The scenario requires some keys of the output, for example the roles of the members.
        traceback.print_exc()
        return finish_incomplete(report, name, f"unexpected output: {error!r}")
    finally:
        signal.alarm(0)
    return report.finish(name)
