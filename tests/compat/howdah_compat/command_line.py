"""Finds out which commands, options and arguments the binary accepts."""

import re
from collections.abc import Iterator
from functools import cache
from itertools import chain, zip_longest
from typing import NamedTuple

from howdah_compat.contract import Command, Contract, Option
from howdah_compat.process import ClusterError, Program
from howdah_compat.report import Report

OPTION_LINE = re.compile(
    r"^\s{2,}(?:(?P<short>-\w),\s+)?(?P<name>--[a-z][\w-]*|-\w)"
    r"(?:\s+(?P<value><[^>]+>|\[[^\]]+\])(?:\.\.\.)?)?(?:\s{2,}(?P<help>.*))?$"
)
# Lists that clap adds to the help text of an option, for example "[aliases: --master]".
LISTS = {
    "aliases": "aliases",
    "alias": "aliases",
    "short aliases": "short_aliases",
    "short alias": "short_aliases",
    "possible values": "values",
}


class Help(NamedTuple):
    subcommands: list[str]
    command: Command


@cache
def accepts(program: Program, *arguments: str) -> bool:
    """Returns whether a command line is valid.

    --help prevents the execution, but invalid options and values before it are still rejected.
    """
    return program.run(*arguments, "--help").code == 0


def read_help(program: Program, command: list[str]) -> Help:
    """Parses the output of `-h`."""
    text = program.run(*command, "-h").out
    sections: dict[str, list[str]] = {}
    lines: list[str] = []
    for line in text.splitlines():
        if re.fullmatch(r"\w+:", line):
            lines = sections.setdefault(line[:-1], [])
        else:
            lines.append(line)
    subcommands = [
        match[1]
        for line in sections.get("Commands", [])
        if (match := re.match(r"  ([a-z][\w-]*)", line)) and match[1] != "help"
    ]
    return Help(
        subcommands,
        {
            "options": dict(parse_options(sections.get("Options", []))),
            "arguments": parse_usage(text),
            "sample_arguments": [],
        },
    )


def parse_usage(text: str) -> list[str]:
    """Returns the positional arguments in the usage line."""
    usage = re.search(r"^Usage:.*$", text, re.MULTILINE)
    if not usage:
        return []
    without_groups = re.sub(r"<--(<[^>]+>|[^<>])+>", "", usage[0])
    without_options = re.sub(r"--[\w-]+ (<[^>]+>|\[[^\]]+\])", "", without_groups)
    found = re.findall(r"((?:<[^>]+>|\[[^\]]+\])(?:\.\.\.)?)", without_options)
    return [one for one in found if one not in ("[OPTIONS]", "<COMMAND>")]


def parse_options(lines: list[str]) -> Iterator[tuple[str, Option]]:
    # The help text of an option can continue on further lines.
    entries: list[tuple[re.Match[str], list[str]]] = []
    for line in lines:
        if match := OPTION_LINE.match(line):
            entries.append((match, [match["help"] or ""]))
        elif entries:
            entries[-1][1].append(line.strip())
    for match, help_lines in entries:
        name = match["name"]
        is_long = name.startswith("--")
        if name not in ("--help", "--version"):
            option: Option = {
                "short": match["short"] if is_long else name,
                "long": name if is_long else None,
                "value_name": match["value"],
            }
            add_details(option, " ".join(help_lines))
            yield name, option


def add_details(option: Option, text: str) -> None:
    for label, field in LISTS.items():
        if match := re.search(rf"\[{label}: ([^\]]+)\]", text):
            option[field] = [one.strip() for one in match[1].split(",")]  # type: ignore[literal-required]
    if match := re.search(r"\[default: ([^\]]*)\]", text):
        option["default"] = match[1]
    if match := re.search(r"\[env: ([^\]=]*)", text):
        option["env"] = match[1]


@cache
def read_commands(program: Program) -> dict[str, Command]:
    """Returns all commands by their path, for example "pki issue". The root has an empty path."""
    commands: dict[str, Command] = {}
    pending: list[list[str]] = [[]]
    while pending:
        path = pending.pop(0)
        found = read_help(program, path)
        commands[" ".join(path)] = found.command
        pending += [[*path, name] for name in found.subcommands]
    return commands


def spellings(option: Option) -> list[str]:
    """Returns the option's names and aliases as they are written on the command line."""
    short_aliases = ["-" + alias.lstrip("-") for alias in option.get("short_aliases", [])]
    names = [option["long"], option["short"], *option.get("aliases", []), *short_aliases]
    return [name for name in names if name]


def check_command_line(program: Program, contract: Contract, report: Report) -> None:
    """Checks that each recorded option, alias and value is accepted, and has the same default."""
    if accepts(program, "list", "--unknown-option"):
        raise ClusterError("the binary accepts an unknown option before --help")
    current = read_commands(program)
    for path, command in contract["commands"].items():
        check_command(program, path, command, current.get(path), report)
    for line in contract["other_command_lines"]:
        report.check(accepts(program, *line.split()), f"`howdah {line}`", "is no longer accepted")


def check_command(
    program: Program, path: str, recorded: Command, current: Command | None, report: Report
) -> None:
    words = path.split()
    name = " ".join(["howdah", *words])

    exists = current is not None or accepts(program, *words)
    report.check(exists, f"command `{name}`", "no longer exists")
    if not exists:
        return
    uses = [option_uses(option) for option in recorded["options"].values()]
    if recorded["arguments"]:
        uses.append([recorded["sample_arguments"]])
    # One process checks a use of each option. Only a rejected line is checked in parts.
    for line in zip_longest(*uses):
        parts = [use for use in line if use is not None]
        all_accepted = accepts(program, *words, *chain(*parts))
        for use in parts:
            ok = all_accepted or accepts(program, *words, *use)
            report.check(ok, f"`{' '.join([name, *use])}`", "is no longer accepted")
    for option_name, option in recorded["options"].items():
        if "default" in option and current and option_name in current["options"]:
            default = current["options"][option_name].get("default")
            report.check_equal(f"default of `{name} {option_name}`", option["default"], default)


def option_uses(option: Option) -> list[list[str]]:
    """Returns the words for each name of an option, and for each of its values."""
    sample = [option["sample"]] if option.get("sample") else []
    names = spellings(option)
    with_values = [[names[0], value] for value in option.get("values", [])]
    return [*([name, *sample] for name in names), *with_values]
