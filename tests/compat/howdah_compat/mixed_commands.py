"""Runs an operator's commands in a cluster whose members have different versions."""

from pathlib import Path
from typing import Any

from howdah_compat.members import ADDRESSES, NAMES, Members
from howdah_compat.process import Program, poll
from howdah_compat.report import Report
from howdah_compat.stored_operations import FAR_FUTURE


def check_commands(members: Members, clients: dict[str, Path], stage: str, report: Report) -> None:
    """Sends the commands through each member in `clients`, with the binary that it assigns."""
    usual = members.program
    for name, binary in clients.items():
        members.program = Program(binary)
        members.program.env = {**usual.env, "HOWDAH_ENDPOINT": ADDRESSES[name]["control"]}
        token = f"{stage.replace(' ', '-')}-{name}"
        commands = [
            ["token", "create", token, "--role", "viewer"],
            ["token", "revoke", token],
            ["pause"],
            ["resume"],
            ["edit-config", "-p", f"application_name={token}", "--yes"],
            ["restart", name, "--scheduled", FAR_FUTURE, "--yes"],
            ["flush", "restart", name],
        ]
        before = members.insist("audit")
        for command in commands:
            members.insist(*command)
        check_audit(members, before, len(commands), token, f"{stage}, through {name}", report)
    members.program = usual


def check_audit(
    members: Members, before: list[Any], commands: int, token: str, subject: str, report: Report
) -> None:
    def problem() -> str | None:
        logs = [members.insist("audit", "--endpoint", ADDRESSES[name]["control"]) for name in NAMES]
        return audit_problem([log[len(before) :] for log in logs], commands, token)

    found = None if poll(lambda: not problem()) else problem()
    report.check(not found, f"{subject}, audit", found or "")


def audit_problem(logs: list[list[Any]], commands: int, token: str) -> str | None:
    """Judges the entries that each member has added. The versions can word them differently."""
    for log in logs:
        complete = [entry for entry in log if entry["what"] and entry["outcome"]]
        if len(complete) < commands:
            return f"{len(complete)} entries for {commands} commands: {log}"
        if sum(token in entry["what"] for entry in complete) < 2:
            return f"the creation or the revocation of token {token} is missing: {log}"
    if len({tuple((entry["at"], entry["who"]) for entry in log) for log in logs}) > 1:
        return f"differs between members: {logs}"
    return None
