"""Records the configuration keys, with the values that the binary accepts.

The names and types of the keys come from docs/configuration.md.
"""

import re
from typing import Any, NamedTuple

from howdah_compat.configuration import ConfigurationProbe, configuration_probe, of_first_store
from howdah_compat.contract import ConfigurationKey
from howdah_compat.process import ClusterError, Program
from howdah_compat.report import Log

# Sample values for the types in docs/configuration.md.
TYPE_SAMPLES: dict[str, list[Any]] = {
    "name": ["one-name"],
    "boolean": [True, False],
    "duration": ["3s", 4],
    "size": ["32MB"],
    "text": ["word"],
    "number": [7],
    "whole number": [2],
    "size, or -1": ["64MB", -1],
    "absolute path": ["/var/tmp/compat-none/x"],
    "path": ["/var/tmp/compat-none/x"],
    "HOST:PORT": ["127.0.0.1:7933"],
    "IP:PORT": ["127.0.0.1:7934"],
    "list of HOST:PORT": [["127.0.0.1:7935"], "127.0.0.1:7935,127.0.0.1:7936"],
    "role": ["ops"],
    "list of HOST:PORT or DIRECTORY:PORT": [["127.0.0.1:6432", "/var/run/postgresql:6432"]],
    "HOST[,HOST...][:PORT]": ["127.0.0.1:5999", "*"],
    "HOST[:PORT]": ["127.0.0.1:5999"],
    "ADDRESS[/BITS]": ["10.0.0.100/24"],
    "name of an interface": ["lo"],
    "list of lines": [["local all all peer"]],
    "list of options": [[{"encoding": "UTF8"}, "data-checksums"]],
    "file mode": ["0640"],
    "command": ["/bin/true --option"],
    "cron expression": ["0 2 * * 0"],
    "as in libpq": ["/var/tmp/compat-none/x"],
    "URL": ["https://127.0.0.1:9000"],
    "path or name": ["pgbackrest", "/usr/bin/pgbackrest"],
    "name of a member": ["n2"],
    "list of addresses, networks or names": [["127.0.0.1", "10.0.0.0/8"]],
    "text, number or boolean": ["a", 3, True],
    "list of [NAME=]HOST[:PORT]": [["n1=127.0.0.1:7932", "n2=127.0.0.2", "n3=127.0.0.3:7932"]],
    "list of names or addresses": [["db.example.org", "127.0.0.2"]],
    "version": ["4.0.4"],
    "name, such as Europe/Madrid": ["Europe/Madrid"],
    "duration, or off": ["1s", "off"],
    "duration of at least 10s, or off": ["5min", "off"],
    "cron expression, or never": ["0 2 * * 0", "never"],
    "number with d, w or m (31 days)": ["7d", "4w", "2m"],
    "list of addresses or networks": [["127.0.0.1", "10.0.0.0/8"]],
    "list of hosts": ["127.0.0.2,127.0.0.3", ["127.0.0.2"]],
    "port, or a list with one for each host": [5433],
    "as in postgresql.conf": ["/bin/true"],
    "list of names": [["basebackup"]],
}
# Sample values for the keys whose type does not determine them.
KEY_SAMPLES: dict[str, list[Any]] = {
    "postgresql.parameters.work_mem": ["8MB"],
    "bootstrap.dcs.postgresql.parameters.work_mem": ["8MB"],
    "postgresql.pg_ident": [["somemap someone postgres"]],
    "restapi.anonymous": [["health", "metrics", "questions"], "none"],
    "bootstrap.dcs.ttl": ["10s", 6],
    "stop_timeout": ["30s"],
    "handover_timeout": ["30s"],
    "pgbouncer.pause_timeout": ["1s"],
    "proxy.max_connections": [500],
    "proxy.hold_limit": [100],
    "backup.destination_path": ["/var/tmp/compat-none/x"],
    "backup.host": ["n1"],
    "backup.options.compress-level": [6],
    "backup.port": [8433],
    "backup.s3_credentials.inherit_from_iam_role": [True],
    "backup.bootstrap.time": ["latest", "2020-05-01 14:30:00+02"],
    "backup.bootstrap.store_as_of": ["2020-05-01 14:30:00+02"],
    "postgresql.basebackup": [[{"max-rate": "100M"}]],
    "postgresql.create_replica_methods": [["basebackup"]],
    "postgresql.authentication.replication.sslmode": ["require", "disable"],
    "postgresql.authentication.replication.sslnegotiation": ["postgres"],
    "postgresql.authentication.replication.gssencmode": ["disable"],
    "postgresql.authentication.replication.channel_binding": ["prefer"],
    "bootstrap.dcs.standby_cluster.primary_slot_name": ["migration"],
    "bootstrap.dcs.standby_cluster.recovery_min_apply_delay": ["1h"],
    "bootstrap.method": ["initdb"],
    "bootstrap.dcs.slots.barman": [{"type": "physical"}],
}
# The last part of a documented key that stands for any name, and a real name for it.
ANY_NAME = {
    "parameters.NAME": "parameters.work_mem",
    "options.NAME": "options.compress-level",
    "tags.NAME": "tags.zone",
    "slots.NAME": "slots.barman",
}
# Defaults that depend on the machine.
MACHINE_DEFAULTS = {"postgresql.bin_dir"}


class DocumentedKey(NamedTuple):
    variable: str
    type: str
    range: str
    default: str


def documented_keys(text: str) -> dict[str, DocumentedKey]:
    """Parses the tables in docs/configuration.md. The headings are the sections of the keys."""
    keys = {}
    section = ""
    for line in text.replace("`", "").splitlines():
        if line.startswith("### "):
            section = line.removeprefix("### ").strip() + "."
        elif row := re.match(r"\| (\S+)<br>(HOWDAH_\w+) \| (.*?) \| (.*?) \| (.*?) \|", line):
            keys[section + row[1]] = DocumentedKey(row[2], row[3], row[4], row[5])
    if not keys:
        raise ClusterError("docs/configuration.md contains no configuration keys")
    return keys


def samples(key: str, documented: DocumentedKey) -> list[Any]:
    if of_first_store(key) in KEY_SAMPLES:
        return KEY_SAMPLES[of_first_store(key)]
    if documented.type == "word":
        # The range lists the values: "a, b or c".
        return re.split(r",\s*| or ", documented.range)
    return TYPE_SAMPLES[documented.type]


def record_configuration(program: Program, text: str, log: Log) -> dict[str, ConfigurationKey]:
    configuration = {}
    with configuration_probe(program) as probe:
        minimal = probe.write({})
        for name, documented in documented_keys(text).items():
            key = name
            for pattern, real_name in ANY_NAME.items():
                key = key.replace(pattern, real_name)
            explanation = probe.explain(minimal, key)
            if explanation is None:
                log(f"  not accepted: {key}")
                continue
            configuration[name] = record_key(probe, key, documented, explanation, log)
    return configuration


def record_key(
    probe: ConfigurationProbe, key: str, documented: DocumentedKey, explanation: Any, log: Log
) -> ConfigurationKey:
    accepted = []
    for value in samples(key, documented):
        verdict = probe.check_key(key, value)
        if verdict.accepted:
            accepted.append(value)
        else:
            log(f"  not accepted: {key}: {value!r}: {verdict.errors[:160]}")
    # Some keys have a short variable in addition to the one that is derived from the name.
    names = dict.fromkeys([explanation["variable"], "HOWDAH_" + key.upper().replace(".", "_")])
    entry: ConfigurationKey = {
        "type": documented.type,
        "documented_default": documented.default,
        "default": explanation["value"],
        "key": key,
        "variables": [
            name for name in names if accepted and probe.sets_key(name, key, accepted[0])
        ],
        "accepted_values": accepted,
        "change_requires": explanation["change_takes"],
    }
    if key in MACHINE_DEFAULTS:
        del entry["default"]
    return entry
