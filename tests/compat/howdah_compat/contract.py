"""The types of contract.json, which describes the interface of a recorded version."""

import json
from pathlib import Path
from typing import Any, NotRequired, TypedDict, cast

FORMAT = 1
# Prefix for the names of documents that are read while the cluster changes. Which keys they
# contain depends on the moment, so that only the types are compared.
CHANGING = "~"


class Option(TypedDict):
    short: str | None
    long: str | None
    value_name: str | None
    aliases: NotRequired[list[str]]
    short_aliases: NotRequired[list[str]]
    values: NotRequired[list[str]]
    default: NotRequired[str]
    env: NotRequired[str]
    sample: NotRequired[str]


class Command(TypedDict):
    options: dict[str, Option]
    arguments: list[str]
    sample_arguments: list[str]


class ConfigurationKey(TypedDict):
    type: str
    documented_default: str
    # The value that `config explain` shows. The field is missing if that depends on the machine.
    default: NotRequired[str | None]
    # The key to write. It differs from the documented one where that contains NAME.
    key: str
    variables: list[str]
    accepted_values: list[Any]
    change_requires: str


class KeyPath(TypedDict):
    # The types of all observed values, for example "null|string".
    type: str
    # The key was present in every object that can contain it.
    always: bool
    # The key was observed in every run of the scenario. Only a contract has this field.
    every_run: NotRequired[bool]


KeyPaths = dict[str, KeyPath]


class RestResult(TypedDict):
    code: int
    content_type: NotRequired[str]
    message: NotRequired[str]


class Metric(TypedDict):
    type: str
    labels: list[str]


class GrpcMethod(TypedDict):
    request: str
    response: str


class GrpcField(TypedDict):
    number: int
    type: str


class GrpcApi(TypedDict):
    services: list[str]
    methods: dict[str, GrpcMethod]
    fields: dict[str, GrpcField]
    enums: dict[str, dict[str, int]]
    # The status code and the google.rpc.ErrorInfo of a call that fails.
    error: dict[str, str | None]


class Observations(TypedDict):
    """What a run of the scenario observed. The keys are names that the scenario assigns."""

    documents: dict[str, KeyPaths]
    exit_codes: dict[str, int]
    values: dict[str, Any]
    rest: dict[str, RestResult]
    metrics: dict[str, dict[str, Metric]]
    grpc: GrpcApi


class Chart(TypedDict):
    # The contents of values.schema.json, with its references resolved, and of values.yaml.
    schema: dict[str, Any]
    defaults: dict[str, Any]


class Contract(Observations):
    format: int
    recorded: dict[str, str]
    commands: dict[str, Command]
    other_command_lines: list[str]
    configuration: dict[str, ConfigurationKey]
    environment: dict[str, str]
    rest_paths: list[str]
    # The results of the scenario "operations".
    operations: Observations
    chart: Chart


def read_contract(path: Path) -> Contract:
    contract = cast(Contract, json.loads(path.read_text()))
    if contract["format"] != FORMAT:
        raise ValueError(f"{path}: unsupported format {contract['format']}, expected {FORMAT}")
    return contract
