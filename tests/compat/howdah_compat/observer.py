"""Runs commands and REST requests, and records what the contract covers of their results."""

import json
import os
import re
import select
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from howdah_compat.compare import agrees
from howdah_compat.contract import GrpcApi, Metric, Observations, RestResult
from howdah_compat.process import WAIT_LIMIT, Program, poll
from howdah_compat.report import Log
from howdah_compat.rest_api import Response, send
from howdah_compat.structure import StructureRecorder

# REST paths that return their own document. All others are health checks with a common document.
DOCUMENT_PATHS = {"/cluster", "/history", "/config", "/events", "/explain", "/writable", "/ready"}
# Seconds for which a recording requires equal results.
STABLE_TIME = 3


class Observer:
    """The names of the results are keys of contract.json: a new name requires a new recording."""

    def __init__(self, program: Program, log: Log, contract: Observations | None = None) -> None:
        """Without a contract, the observer records a new one."""
        self.program = program
        self.contract = contract
        self.log = log
        self.structure = StructureRecorder()
        self.exit_codes: dict[str, int] = {}
        self.values: dict[str, Any] = {}
        self.rest: dict[str, RestResult] = {}
        self.metrics: dict[str, dict[str, Metric]] = {}
        self.grpc: GrpcApi = {"services": [], "methods": {}, "fields": {}, "enums": {}, "error": {}}

    def result(self) -> Observations:
        return {
            "documents": self.structure.result(),
            "exit_codes": self.exit_codes,
            "values": self.values,
            "rest": self.rest,
            "metrics": self.metrics,
            "grpc": self.grpc,
        }

    def settled(self, observe: Callable[["Observer"], None], tag: str | None = None) -> None:
        """Repeats observations that change nothing, until the cluster has reached its state.

        The members learn of a change at different times. A check therefore waits for the recorded
        results, and a recording for results that no longer change. `agrees` describes the tag.
        """
        last, since = Observer(self.program, self.log), time.monotonic()

        def is_settled() -> bool:
            nonlocal last, since
            previous, last = last, Observer(self.program, lambda _: None)
            observe(last)
            if self.contract:
                return agrees(self.contract, last.result(), tag)
            if last.result() != previous.result():
                since = time.monotonic()
            return time.monotonic() - since >= STABLE_TIME

        if not poll(is_settled):
            self.log(f"  {tag or 'the results'}: not settled after {WAIT_LIMIT} s")
            self.log(self.program.run("doctor").out)
        self.structure.update(last.structure)
        self.exit_codes.update(last.exit_codes)
        self.values.update(last.values)
        self.rest.update(last.rest)
        self.metrics.update(last.metrics)

    def command(
        self, name: str, *arguments: str, cwd: Path | None = None, expected_code: int = 0
    ) -> Any:
        """Runs a command with -o json; records the exit code and the structure of the output.

        Returns the first document.
        """
        done = self.program.run(*arguments, "-o", "json", cwd=cwd)
        self.exit_codes[name] = done.code
        if done.code != expected_code:
            self.log(f"  {name}: exit code {done.code}: {(done.err or done.out).strip()[:300]}")
        if not done.out.strip():
            return None
        try:
            documents = parse_documents(done.out)
        except ValueError:
            documents = [done.out]
        for document in documents:
            self.structure.add(name, document)
        return documents[0]

    def insist(self, name: str, *arguments: str) -> Any:
        """Like `command`, but repeats it while it fails, as it can on a busy machine."""
        attempts: list[tuple[Observer, Any]] = []

        def succeeds() -> bool:
            trial = Observer(self.program, self.log)
            attempts.append((trial, trial.command(name, *arguments)))
            return trial.exit_codes[name] == 0

        poll(succeeds)
        last, document = attempts[-1]
        self.structure.update(last.structure)
        self.exit_codes.update(last.exit_codes)
        return document

    def exit_code(
        self,
        name: str,
        *arguments: str,
        env: Mapping[str, str] | None = None,
        cwd: Path | None = None,
    ) -> None:
        """Runs a command and records only the exit code."""
        self.exit_codes[name] = self.program.run(*arguments, env=env, cwd=cwd).code

    def stream(self, name: str, *arguments: str, lines: int = 1) -> None:
        """Records the structure of the first lines of a command that runs until it is stopped."""
        process = subprocess.Popen(
            [self.program.binary, *arguments, "-o", "json"],
            env=self.program.env,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        assert process.stdout
        output = b""
        deadline = time.monotonic() + WAIT_LIMIT
        while output.count(b"\n") < lines and time.monotonic() < deadline:
            if select.select([process.stdout], [], [], 0.2)[0]:
                part = os.read(process.stdout.fileno(), 1 << 16)
                if not part:
                    break
                output += part
        process.terminate()
        process.wait(10)
        process.stdout.close()
        for line in output.decode().splitlines()[:lines]:
            try:
                self.structure.add(name, json.loads(line))
            except ValueError:
                self.structure.add(name, line)

    def query(self, role: str, url: str, path: str, method: str = "GET") -> Response:
        """Sends a REST request that only reads, and records the result for the member's role."""
        response = send(f"{url}{path}", method)
        result: RestResult = {"code": response.code}
        if method == "GET" and response.content_type:
            result["content_type"] = response.content_type
            if response.content_type == "application/json" and response.body:
                name = f"REST {role}, {document_name(path, response.code)}"
                self.structure.add(name, json.loads(response.body))
        self.rest[f"{role} {method} {path}"] = result
        return response

    def operation(
        self,
        name: str,
        url: str,
        method: str,
        path: str,
        body: Any = None,
        token: str | None = None,
        with_message: bool = False,
    ) -> None:
        """Sends a REST request that changes the cluster, and records the result.

        `with_message` also records the text of the response, which clients of Patroni compare.
        """
        response = send(f"{url}{path}", method, body, token)
        result: RestResult = {"code": response.code}
        if with_message:
            message = re.sub(r'"n\d+"', '"MEMBER"', response.body)
            result["message"] = message.partition(";")[0].strip()
        elif response.content_type == "application/json":
            self.structure.add(f"REST operation {name}", json.loads(response.body))
        self.rest[f"operation {name}"] = result


def document_name(path: str, code: int) -> str:
    if code in (400, 404):
        return "invalid request"
    path = path.partition("?")[0]
    return path if path in DOCUMENT_PATHS else "health check"


def parse_documents(text: str) -> list[Any]:
    """Returns the JSON documents in a text that contains one or more of them."""
    decoder = json.JSONDecoder()
    documents = []
    text = text.strip()
    while text:
        document, end = decoder.raw_decode(text)
        documents.append(document)
        text = text[end:].lstrip()
    return documents
