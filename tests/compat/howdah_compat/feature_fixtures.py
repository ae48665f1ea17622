"""Fixtures that have their own scenario, since version 0.4.0.

The recorded version and the checked one both run the scenario on the restored fixture, and must
get the same results.
"""

from pathlib import Path

from howdah_compat import migration_fixture, sites_fixture, standby_fixture, stores_fixture
from howdah_compat.contract import Observations
from howdah_compat.fixtures import DATA_PARTS, LOG_PARTS, restored_members, restored_store
from howdah_compat.members import Members
from howdah_compat.observer import Observer
from howdah_compat.report import Log, Report
from howdah_compat.stored_state import Expected, compare_state

# The function that creates each cluster, and its scenario.
FEATURE_FIXTURES = {
    "migration": (migration_fixture.create, migration_fixture.use),
    "sites": (sites_fixture.create, sites_fixture.use),
    "standby": (standby_fixture.create, standby_fixture.use),
    "stores": (stores_fixture.create, stores_fixture.use),
}
WITH_BACKUPS = {"migration", "stores"}


def use_fixture(
    fixture: Path, expected: Expected, binary: Path, report: Report, log: Log
) -> Observations:
    """Checks the stored state, and returns the results of the scenario."""
    _, use = FEATURE_FIXTURES[fixture.name]
    with (
        restored_store(fixture, fixture.name in WITH_BACKUPS),
        restored_members(fixture, *LOG_PARTS, *DATA_PARTS) as root,
        Members(root, binary) as members,
    ):
        observer = Observer(members.program, log)
        seen = use(members, observer)
        compare_state(expected["seen"], seen, (expected["root"], root), fixture.name, report)
        return observer.result()
