"""The fixture "migration": a database that is being moved in, declared access, and a store.

The store has the cluster-wide settings beside the backups.
"""

from typing import Any

from howdah_compat.fixtures import STORE, find_postgres
from howdah_compat.members import NAMES, SOURCE, Members
from howdah_compat.new_cluster import (
    backup_section,
    create_configuration,
    create_tables,
    edit_configuration,
)
from howdah_compat.observer import Observer
from howdah_compat.process import poll, scratch_directory, write_private
from howdah_compat.sql_client import read_ledger, run_as_superuser
from howdah_compat.standby_fixture import HOST, MAJOR, PORT, running_source
from howdah_compat.stored_operations import wait_for_backup
from howdah_compat.stored_state import read_state

DATABASE = "legacy"
PASSWORD = "move-today"
ACCESS = """\
roles:
  shop: { password_file: role.password }
  web: { password_file: role.password }
  reports: { password_file: role.password }
databases:
  shop:
    owner: shop
    access: { web: write }
    schemas: { catalog: { access: { reports: read } } }
"""
# No configuration file has this parameter, so a new cluster can get it only from the store.
STORED_PARAMETER, STORED_VALUE = "lock_timeout", "77min"
ORDERS = "select count(*), sum(id), (select last_value from orders_id_seq) from orders"


def insert_orders(members: Members, name: str) -> None:
    sql = "insert into orders (word) select md5(n::text) from generate_series(1, 100) n"
    run_as_superuser(members, name, sql, DATABASE)


def create(members: Members) -> dict[str, Any]:
    """Returns what the cluster showed before it was stopped."""
    section = backup_section(STORE, is_recorded=True)
    for name in NAMES:
        edit_configuration(members.root, name, "bootstrap:\n", f"{section}bootstrap:\n")
    with running_source(members, "-c wal_level=logical"):
        members.start()
        create_tables(members)
        members.insist("apply", access_file(members), "--yes")
        members.insist("edit-config", "-p", f"{STORED_PARAMETER}={STORED_VALUE}", "--yes")
        wait_for_backup(members)
        if not poll(has_stored_settings):
            raise members.error("the store lacks the settings")
        begin_migration(members)
        leader = members.wait_until_healthy()
        run_as_superuser(members, leader, "checkpoint")
        seen = read_state(members)
        members.stop(*(name for name in NAMES if name != leader))
        members.stop(leader)
    return seen


def access_file(members: Members) -> str:
    write_private(members.root / "role.password", "role-today\n")
    path = members.root / "access.yml"
    path.write_text(ACCESS)
    return str(path)


def has_stored_settings() -> bool:
    files = (path for path in STORE.rglob("*settings*") if path.is_file())
    return any(STORED_VALUE in path.read_text() for path in files)


def begin_migration(members: Members) -> None:
    role = f"create role mover login replication password '{PASSWORD}'"
    run_as_superuser(members, SOURCE, role)
    run_as_superuser(members, SOURCE, f"create database {DATABASE} owner mover")
    table = "set role mover; create table orders (id serial primary key, word text)"
    run_as_superuser(members, SOURCE, table, DATABASE)
    insert_orders(members, SOURCE)
    members.program.env["PGPASSWORD"] = PASSWORD
    members.run("migrate", f"postgres://mover@{HOST}:{PORT}/{DATABASE}", "--yes")


def use(members: Members, observer: Observer) -> dict[str, Any]:
    """Returns what the cluster shows after its start, and then finishes the migration."""
    create_from_store(members, observer)
    with running_source(members, "-c wal_level=logical"):
        members.start()
        members.wait_until_healthy()
        seen = read_state(members)
        observe_access(members, observer)
        insert_orders(members, SOURCE)
        observer.insist("~migrate --finish", "migrate", "--finish", DATABASE, "--yes")
    leader = members.wait_until_healthy()
    insert_orders(members, leader)
    observer.values["moved rows"] = run_as_superuser(members, leader, ORDERS, DATABASE)
    return seen


def create_from_store(members: Members, observer: Observer) -> None:
    """Starts another cluster from the recorded backups, before any member has written to them."""
    section = backup_section(STORE, is_recorded=True) + "  bootstrap: { time: latest }\n"
    with scratch_directory() as root:
        create_configuration(root, members.program, "quorum", section)
        with Members(root, members.binary, find_postgres(MAJOR)) as new:
            new.start()
            new.wait_until_healthy()

            def parameter(settings: Any) -> Any:
                return settings["postgresql"]["parameters"].get(STORED_PARAMETER)

            settings = new.wait_for(parameter, "the stored settings are missing", "show-config")
            observer.values["parameter from the store"] = parameter(settings)
            observer.values["rows from the store"] = read_ledger()


def observe_access(members: Members, observer: Observer) -> None:
    plan = observer.insist("~apply", "apply", access_file(members), "--dry-run")
    observer.values["the recorded file would change something"] = plan["changed"]
    leader = members.wait_until_healthy()
    run_as_superuser(members, leader, "set role shop; create table catalog.items ()", "shop")
    rights = (
        "select rolname, has_database_privilege(oid, 'shop', 'connect'),"
        " has_table_privilege(oid, 'catalog.items', 'select'),"
        " has_table_privilege(oid, 'catalog.items', 'insert')"
        " from pg_roles where rolname in ('app', 'reports', 'web') order by 1"
    )
    observer.values["rights on a later table"] = run_as_superuser(members, leader, rights, "shop")
