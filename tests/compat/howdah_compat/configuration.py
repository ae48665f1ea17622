"""Checks which configuration keys, values and variables the binary accepts."""

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from howdah_compat.contract import ConfigurationKey, Contract
from howdah_compat.process import ClusterError, Program, Result, scratch_directory, write_private
from howdah_compat.report import Report

# A minimal valid configuration. No command in this module uses the directories.
MINIMAL = {
    "scope": "compat",
    "name": "n1",
    "insecure": True,
    "raft.data_dir": "/var/tmp/compat-none/raft",
    "raft.self_addr": "127.0.0.1:7932",
    "postgresql.data_dir": "/var/tmp/compat-none/data",
}
FILE = "/var/tmp/compat-none/x"
REST_TLS = {"restapi.certfile": FILE, "restapi.keyfile": FILE}
# `config check --static` and `config explain` do not connect to a store.
BACKUP: dict[str, Any] = {"backup.destination_path": "/var/tmp/compat-none/backups"}
SECOND_STORE = "backup.second."
S3 = {
    "backup.destination_path": "s3://bucket/x",
    "backup.s3_credentials.access_key_id_file": FILE,
    "backup.s3_credentials.secret_access_key_file": FILE,
}
AZURE = {
    "backup.destination_path": "azure://bucket/x",
    "backup.azure_credentials.storage_account": "account",
    "backup.azure_credentials.storage_key_file": FILE,
}
WEBHOOK = {"notifications.url": "https://127.0.0.1:9000"}
SOURCE = {
    "bootstrap.dcs.standby_cluster.host": "127.0.0.2",
    "postgresql.authentication.replication.username": "migrate",
    "postgresql.authentication.replication.password": "word",
}
SOURCE_KEYS = (
    *("host", "port", "primary_slot_name", "create_replica_methods"),
    *("restore_command", "archive_cleanup_command", "recovery_min_apply_delay"),
)
# Keys that are valid only together with other keys.
REQUIRED_WITH: dict[str, Mapping[str, Any]] = {
    "restapi.authentication.username": {"restapi.authentication.password": "word"},
    "restapi.authentication.password": {"restapi.authentication.username": "ops"},
    "restapi.authentication.password_file": {"restapi.authentication.username": "ops"},
    "postgresql.authentication.monitoring.username": {
        "postgresql.authentication.monitoring.password": "word"
    },
    "postgresql.authentication.monitoring.password": {
        "postgresql.authentication.monitoring.username": "watcher"
    },
    "postgresql.authentication.monitoring.password_file": {
        "postgresql.authentication.monitoring.username": "watcher"
    },
    "restapi.certfile": {"restapi.keyfile": FILE},
    "restapi.keyfile": {"restapi.certfile": FILE},
    "restapi.cafile": REST_TLS,
    "restapi.verify_client": {**REST_TLS, "restapi.cafile": FILE},
    "backup.endpoint_url": S3,
    "backup.endpoint_ca": S3,
    "backup.region": S3,
    "backup.s3_credentials.access_key_id_file": S3,
    "backup.s3_credentials.secret_access_key_file": S3,
    "backup.uri_style": S3,
    "backup.s3_credentials.session_token_file": S3,
    "backup.s3_encryption.kms_key_id": S3,
    "backup.s3_encryption.customer_key_file": S3,
    "backup.s3_credentials.inherit_from_iam_role": {"backup.destination_path": "s3://bucket/x"},
    "backup.google_credentials.application_credentials_file": {
        "backup.destination_path": "gs://bucket/x"
    },
    "backup.azure_credentials.storage_account": AZURE,
    "backup.azure_credentials.storage_key_file": AZURE,
    "backup.encryption_key_file": {"backup.encryption": "AES256"},
    "backup.bootstrap.archive": {"backup.bootstrap.time": "latest"},
    "backup.bootstrap.store_as_of": S3,
    "backup.bootstrap.accept_gap": {"backup.bootstrap.time": "latest"},
    "notifications.authorization_file": WEBHOOK,
    "notifications.ca": WEBHOOK,
    "notifications.format": WEBHOOK,
    "notifications.level": WEBHOOK,
    **{f"bootstrap.dcs.standby_cluster.{key}": SOURCE for key in SOURCE_KEYS},
    "tls.extra_hosts": {"insecure": False, "raft.password_file": FILE},
    "vip.address": {"vip.interface": "lo"},
    "vip.interface": {"vip.address": "10.0.0.100/24"},
}
# Keys that need a complete set of certificate files; `insecure` needs it only if it is false.
REQUIRED_WITH_TLS = {
    "insecure",
    "tls.ca",
    "tls.cert",
    "tls.key",
    "tls.ca_key",
    "restapi.tls",
    "backup.host",
}
# What a change of a key can require. A later version may require less.
CHANGE_REQUIRES = ["reload", "restart", "new cluster"]


def of_first_store(key: str) -> str:
    """A key of the second store has the same values and requirements as that of the first."""
    return key.replace(SECOND_STORE, "backup.")


class Verdict(NamedTuple):
    accepted: bool
    errors: str


class ConfigurationProbe:
    """Writes configuration files and checks them with `config check` and `config explain`."""

    def __init__(self, program: Program, directory: Path) -> None:
        self.program = program
        self.directory = directory
        # Many keys need the same file, so files and results are reused.
        self.files: dict[str, Path] = {}
        self.run = cache(self._run)
        pki = directory / "pki"
        program.run("pki", "init", "--scope", "compat", "--dir", str(pki))
        program.run("pki", "issue", "member", "n1", "--host", "127.0.0.1", "--dir", str(pki))
        self.tls = {
            "insecure": False,
            "tls.ca": str(pki / "ca.crt"),
            "tls.cert": str(pki / "n1/tls.crt"),
            "tls.key": str(pki / "n1/tls.key"),
        }
        self.ca_key = str(pki / "ca.key")
        self.password_file = directory / "password"
        write_private(self.password_file, "word\n")
        self.url_file = directory / "url"
        write_private(self.url_file, WEBHOOK["notifications.url"])

    def write(self, keys: Mapping[str, Any]) -> Path:
        """Writes a file with these keys in addition to the minimal ones. JSON is valid YAML."""
        tree: dict[str, Any] = {}
        for key, value in {**MINIMAL, **keys}.items():
            *sections, last = key.split(".")
            section = tree
            for name in sections:
                section = section.setdefault(name, {})
            section[last] = value
        text = json.dumps(tree)
        if text not in self.files:
            self.files[text] = self.directory / f"{len(self.files)}.yml"
            write_private(self.files[text], text)
        return self.files[text]

    def _run(self, *arguments: str, **env: str) -> Result:
        return self.program.run("config", *arguments, "-o", "json", env=env)

    def complete(self, key: str, value: Any) -> dict[str, Any]:
        """Returns the key and all keys that it requires. Replaces a sample path by a real one."""
        keys = dict(BACKUP) if "backup" in key.split(".") else {}
        keys |= REQUIRED_WITH.get(key, {})
        if key.startswith(SECOND_STORE):
            required = {"backup.destination_path": f"{FILE}-second"}
            required |= REQUIRED_WITH.get(of_first_store(key), {})
            keys |= {name.replace("backup.", SECOND_STORE): one for name, one in required.items()}
        keys[key] = value
        if of_first_store(key) in REQUIRED_WITH_TLS:
            keys |= self.tls
            if key == "insecure":
                keys[key] = value
            elif key == "tls.ca_key":
                keys[key] = self.ca_key
        for name in keys:
            if name.endswith("_file"):
                keys[name] = str(self.url_file if name.endswith("url_file") else self.password_file)
        return keys

    def check_file(self, path: Path) -> Verdict:
        """Runs `config check`."""
        done = self.run("check", "--static", str(path))
        try:
            document = json.loads(done.out)
            errors = "; ".join(f"{one['key']}: {one['what']}" for one in document["errors"])
            return Verdict(done.code == 0 and document["fine"], errors)
        except (ValueError, KeyError):
            return Verdict(done.code == 0, (done.out + done.err).strip())

    def check_key(self, key: str, value: Any) -> Verdict:
        return self.check_file(self.write(self.complete(key, value)))

    def explain(self, path: Path, key: str, env: Mapping[str, str] | None = None) -> Any:
        """Returns the output of `config explain`, or None if the key is unknown."""
        done = self.run("explain", key, "-c", str(path), **(env or {}))
        return json.loads(done.out) if done.code == 0 else None

    def sets_key(self, variable: str, key: str, value: Any) -> bool:
        """Returns whether an environment variable sets the key."""
        keys = self.complete(key, value)
        text = variable_text(keys.pop(key))
        explanation = self.explain(self.write(keys), key, {variable: text})
        return explanation is not None and explanation.get("layer") == "environment"


@contextmanager
def configuration_probe(program: Program) -> Iterator[ConfigurationProbe]:
    with scratch_directory() as directory:
        yield ConfigurationProbe(program, directory)


def variable_text(value: Any) -> str:
    """Returns a value in the syntax of environment variables."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, dict) and "type" in value:
        return json.dumps(value)
    if isinstance(value, dict):
        return ",".join(f"{key}={entry}" for key, entry in value.items())
    if isinstance(value, list):
        return ",".join(map(variable_text, value))
    return str(value)


def check_configuration(
    probe: ConfigurationProbe, contract: Contract, examples: Path, report: Report
) -> None:
    """Checks that each key accepts the recorded values, and that its variables still set it.

    Also checks the defaults, and the complete files in the directory `examples`.
    """
    if probe.check_key("unknown_key", 1).accepted:
        raise ClusterError("`config check` accepts an unknown key")
    for example in sorted(examples.iterdir()):
        name = f"{examples.parent.name}/examples/{example.name}"
        copy = probe.directory / name.replace("/", "-")
        write_private(copy, example.read_text())
        verdict = probe.check_file(copy)
        report.check(verdict.accepted, name, f"is rejected: {verdict.errors[:300]}")
    minimal = probe.write({})
    for name, key in contract["configuration"].items():
        check_configuration_key(probe, minimal, name, key, report)


def check_configuration_key(
    probe: ConfigurationProbe, minimal: Path, name: str, recorded: ConfigurationKey, report: Report
) -> None:
    key = recorded["key"]
    for value in recorded["accepted_values"]:
        verdict = probe.check_key(key, value)
        subject = f"configuration `{key}: {json.dumps(value)}`"
        report.check(verdict.accepted, subject, f"is rejected: {verdict.errors[:200]}")
    current = probe.explain(minimal, key)
    report.check(current is not None, f"configuration key `{name}`", "no longer exists")
    if current is None:
        return
    if "default" in recorded:
        report.check_equal(f"default of `{key}`", recorded["default"], current["value"])
    limit = CHANGE_REQUIRES.index(recorded["change_requires"])
    report.check(
        current["change_takes"] in CHANGE_REQUIRES[: limit + 1],
        f"change of `{key}`",
        f"required a {recorded['change_requires']}, requires a {current['change_takes']}",
    )
    for variable in recorded["variables"]:
        sets_key = probe.sets_key(variable, key, recorded["accepted_values"][0])
        report.check(sets_key, f"variable {variable}", f"no longer sets `{key}`")
