"""Writes the certificates and the configuration files of a new cluster, and creates its tables."""

import shutil
from pathlib import Path

from howdah_compat.fixtures import PGBACKREST, ROOT, STORED_CONFIGURATION, USER, write_configuration
from howdah_compat.members import ADDRESSES, BACKUP_PORT, FOURTH, NAMES, WITNESS, Members
from howdah_compat.process import ClusterError, Program, write_private
from howdah_compat.sql_client import APPLICATION_PASSWORD, run_as_application, run_as_superuser

COMMON_CONFIGURATION = """\
scope: shop
name: {name}
user: {USER}
log: {{ level: info, type: plain }}
tls:
  ca: {ROOT}/{name}/tls/ca.crt
  cert: {ROOT}/{name}/tls/tls.crt
  key: {ROOT}/{name}/tls/tls.key
  {ca_key}
raft:
  data_dir: {ROOT}/{name}/raft
  self_addr: {control}
  bind_addr: {control}
  partner_addrs: [{partners}]
restapi:
  listen: {rest}
  connect_address: {rest}
  authentication: {{ username: ops, password_file: {ROOT}/{name}/rest.password }}
tags: {{ zone: {zone}, failover_priority: {priority} }}
"""
SERVER_CONFIGURATION = """\
proxy:
  read_write: {read_write}
  read_only: {read_only}
  any: {any}
  agent_check: {agent_check}
  hold_timeout: 20s
  max_lag: 32MB
postgresql:
  listen: {postgres}
  connect_address: {postgres}
  data_dir: {ROOT}/{name}/data
  authentication:
    monitoring: {{ username: watcher, password: watch-today }}
  parameters: {{ work_mem: 5MB }}
  pg_hba: [ host all all 127.0.0.0/8 scram-sha-256 ]
bootstrap:
  dcs:
    ttl: {ttl}
    {failover_after}
    maximum_lag_on_failover: 2MB
    primary_start_timeout: 60s
    synchronous_mode: {mode}
    postgresql:
      use_pg_rewind: true
      parameters:
        shared_buffers: 16MB
        wal_level: logical
        max_connections: 60
        max_wal_size: 64MB
        min_wal_size: 32MB
        log_min_duration_statement: 1s
      pg_hba: [ local all all peer, host all all 127.0.0.0/8 scram-sha-256 ]
  initdb: [ encoding: UTF8, locale: C, data-checksums, wal-segsize: 1 ]
"""
# The lease is long enough for a busy machine, and so are the Raft timers of the default profile.
TTL = "10s"
# By synchronous mode. By default, an early election would follow each stall of such a machine.
FAILOVER_AFTER = {"off": "", "quorum": "failover_after: 9s"}
ZONES = {"n1": "a", "n2": "b", "n3": "a", FOURTH: "b", WITNESS: "c"}
# The member of the fixture "quorum" that has the CA key and an expired certificate.
RENEWING_MEMBER = "n3"
# The longest validity of a certificate.
VALID_DAYS = "3650"


def backup_section(destination: Path, is_recorded: bool = False) -> str:
    """The retention period is so long that recorded backups do not expire.

    A recorded store is neither encrypted nor compressed, so that it shares its bytes with the data.
    """
    return f"""\
backup:
  destination_path: {destination}
  program: {PGBACKREST}
  port: {BACKUP_PORT}
  schedule: "0 2 * * *"
  full_schedule: "0 2 * * 0"
  retention_policy: {VALID_DAYS}d
  archive_timeout: 1h
  {"compression: none" if is_recorded else "encryption: AES256"}
  use_for_copies: never
"""


def create_configuration(
    root: Path, program: Program, mode: str, more: str = "", ttl: str = TTL
) -> None:
    """Creates the certificates and the configuration files as a user does. `more` adds sections."""
    run_pki(root, program, "init", "--scope", "shop")
    run_pki(root, program, "issue", "admin", "anna", "--out", str(root / "admin"))
    for name in NAMES:
        create_member(root, program, name, mode, more, ttl)


def run_pki(root: Path, program: Program, *arguments: str) -> None:
    done = program.run("pki", *arguments, "--dir", str(root / "pki"), "--days", VALID_DAYS)
    if done.code != 0:
        raise ClusterError(f"howdah pki {' '.join(arguments)}: {done.err}")


def create_member(
    root: Path, program: Program, name: str, mode: str, more: str = "", ttl: str = TTL
) -> None:
    home = root / name
    home.mkdir()
    run_pki(root, program, "issue", "member", name, "--host", "127.0.0.1", "--out", f"{home}/tls")
    ca_key = ""
    if mode == "quorum" and name == RENEWING_MEMBER:
        shutil.copy(root / "pki/ca.key", home / "tls/ca.key")
        ca_key = f"ca_key: {ROOT}/{name}/tls/ca.key"
    kind = "witness: true\n" if name == WITNESS else SERVER_CONFIGURATION
    text = (COMMON_CONFIGURATION + kind).format(
        name=name,
        mode=mode,
        ttl=ttl,
        failover_after=FAILOVER_AFTER[mode],
        ca_key=ca_key,
        partners=", ".join(ADDRESSES[other]["control"] for other in NAMES if other != name),
        zone=ZONES[name],
        priority=2 if name == "n2" else 1,
        ROOT=ROOT,
        USER=USER,
        **ADDRESSES[name],
    )
    (home / STORED_CONFIGURATION).write_text(text + more)
    write_private(home / "rest.password", "rest-today\n")
    write_configuration(root, name)


def add_member(members: Members, name: str, mode: str, more: str = "") -> None:
    """Starts a further member, and waits until it is ready."""
    create_member(members.root, members.program, name, mode, more)
    members.start(name)
    members.insist("ready", "--endpoint", ADDRESSES[name]["control"])


def add_witness(members: Members) -> None:
    add_member(members, WITNESS, "off")


def edit_configuration(root: Path, name: str, old: str, new: str) -> None:
    path = root / name / STORED_CONFIGURATION
    path.write_text(path.read_text().replace(old, new))
    write_configuration(root, name)


def create_tables(members: Members) -> None:
    create_empty_tables(members, members.wait_until_healthy())
    insert_rows(1, 2000)


def create_empty_tables(members: Members, primary: str) -> None:
    run_as_superuser(
        members,
        primary,
        f"create role app login password '{APPLICATION_PASSWORD}';"
        "create table ledger (id int primary key, amount int, word text);"
        "create table written (id int primary key);"
        "grant all on ledger, written to app;",
    )


def insert_rows(first: int, last: int) -> None:
    rows = f"select n, n * 7, md5(n::text) from generate_series({first}, {last}) n"
    run_as_application(f"insert into ledger {rows}")
