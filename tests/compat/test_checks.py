"""Tests that the checks detect incompatible changes, without a cluster.

The environment variable HOWDAH must contain the path of a howdah binary.
"""

import copy
import os
import shutil
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any

from howdah_compat.breaks import BREAKS, NEW_DEFAULTS, without
from howdah_compat.chart import check_chart, read_chart
from howdah_compat.checksums import compare_checksums
from howdah_compat.command_line import check_command_line
from howdah_compat.compare import agrees, compare, compare_document
from howdah_compat.configuration import check_configuration_key, configuration_probe
from howdah_compat.contract import Observations, read_contract
from howdah_compat.feature_level import HEADER, snapshot_level
from howdah_compat.fixtures import FIXTURES, extract
from howdah_compat.mixed_commands import audit_problem
from howdah_compat.observer import Observer
from howdah_compat.process import ClusterError, Program, scratch_directory
from howdah_compat.recent_file import require_only_in_recent
from howdah_compat.rendered_chart import compare_objects, render
from howdah_compat.report import Report
from howdah_compat.situations import describe_findings
from howdah_compat.stored_membership import compare_membership
from howdah_compat.stored_operations import compare_operations
from howdah_compat.stored_state import RECENT_TOKEN, compare_state, read_expected
from howdah_compat.versions import (
    REPOSITORY,
    ROOT,
    RecordedVersion,
    previous_version,
    recorded_versions,
)

BINARY = Path(os.environ["HOWDAH"])
VERSION = RecordedVersion(ROOT / "654b183")
PREVIOUS = previous_version()
CONTRACT = PREVIOUS.contract()
SECOND_VERSION = RecordedVersion(ROOT / "6b2bed83")
THIRD_VERSION = RecordedVersion(ROOT / "4ad74821")
Changes = list[tuple[str, Callable[[Any], object]]]


class ChecksTest(unittest.TestCase):
    def assert_failures(self, report: Report, *expected: str) -> None:
        """Each failure must contain the expected text at the same position."""
        self.assertEqual(len(expected), len(report.failures), report.failures)
        for text, failure in zip(expected, report.failures, strict=True):
            self.assertIn(text, failure)


class RecordedFilesTest(ChecksTest):
    def test_recorded_files_are_unchanged(self) -> None:
        for version in recorded_versions():
            report = Report()
            version.check_files(report)
            self.assert_failures(report)

    def test_all_recorded_versions_are_listed(self) -> None:
        directories = {path.parent for path in ROOT.glob("*/SHA256SUMS")}
        self.assertEqual(directories, {version.directory for version in recorded_versions()})

    def test_the_release_notes_name_each_break(self) -> None:
        notes = (REPOSITORY / "docs/releases.md").read_text().split("\n## ")[1]
        steps = next(part for part in notes.split("\n### ") if part.startswith("What you must do"))
        recorded = read_contract(PREVIOUS.directory / "contract.json")
        for words, pattern in BREAKS.items():
            self.assertIn(f"`{words}`", steps)
            self.assertTrue(without(recorded, pattern) != recorded, f"{words} is no break")
        for words in NEW_DEFAULTS:
            self.assertIn(f"`{words}`", notes)

    def test_changed_files_are_detected(self) -> None:
        with scratch_directory() as directory:
            version = RecordedVersion(directory / PREVIOUS.name)
            shutil.copytree(PREVIOUS.directory, version.directory)
            contract = version.directory / "contract.json"
            lines = contract.read_text().splitlines(keepends=True)
            lines.remove(next(line for line in lines if '"HOWDAH_TOKEN_FILE":' in line))
            contract.write_text("".join(lines))
            (version.directory / "examples/readme.yml").unlink()
            (version.directory / "examples/additional.yml").touch()
            report = Report()
            version.check_files(report)
        self.assert_failures(
            report,
            "contract.json: differs from the recorded file",
            "examples/additional.yml: is not in SHA256SUMS",
            "examples/readme.yml: is missing",
        )


class InterfaceTest(ChecksTest):
    def compare(self, change: Callable[[Any], object] | None = None) -> Report:
        """Compares the contract with results that differ from it by one change."""
        observed: Observations = copy.deepcopy(CONTRACT)
        if change:
            change(observed)
        report = Report()
        compare(CONTRACT, observed, report)
        return report

    def test_equal_results_are_compatible(self) -> None:
        report = self.compare()
        self.assert_failures(report)
        self.assertGreater(report.passed, 2000)

    def test_every_missing_required_key_is_detected(self) -> None:
        for name, paths in CONTRACT["documents"].items():
            for path, entry in paths.items():
                if entry["every_run"] and not name.startswith("~"):
                    report = Report()
                    current = {other: paths[other] for other in paths if other != path}
                    compare_document(name, paths, current, report)
                    self.assert_failures(report, f"JSON of `{name}`, `{path}`: is missing")

    def test_additions_are_compatible(self) -> None:
        new_key = {"type": "string", "always": True}
        changes: list[Callable[[Any], object]] = [
            lambda seen: seen["documents"]["list"].update(new=new_key),
            lambda seen: seen["metrics"]["leader"].update(new={"type": "gauge", "labels": []}),
            lambda seen: seen["metrics"]["leader"]["howdah_member_up"]["labels"].append("new"),
            lambda seen: seen["grpc"]["fields"].update({"new.Message.new": {"number": 1}}),
        ]
        for change in changes:
            self.assert_failures(self.compare(change))

    def test_incompatible_changes_are_detected(self) -> None:
        member = "howdah.control.v1.Member"
        changes: Changes = [
            (
                "JSON of `list`, `epoch`: was integer, is string",
                lambda seen: seen["documents"]["list"]["epoch"].update(type="string"),
            ),
            (
                "JSON of `list`, `epoch`: was never null, can now be null",
                lambda seen: seen["documents"]["list"]["epoch"].update(type="integer|null"),
            ),
            (
                "JSON of `list`, `epoch`: was always present, is now sometimes missing",
                lambda seen: seen["documents"]["list"]["epoch"].update(always=False),
            ),
            ("JSON of `audit`: was not returned", lambda seen: seen["documents"].pop("audit")),
            (
                "exit code of `list without a reachable member`: was 2, is 1",
                lambda seen: seen["exit_codes"].update({"list without a reachable member": 1}),
            ),
            (
                'value of `role of the leader in list`: was "Leader", is "Primary"',
                lambda seen: seen["values"].update({"role of the leader in list": "Primary"}),
            ),
            (
                "REST, leader GET /primary, code: was 200, is 204",
                lambda seen: seen["rest"]["leader GET /primary"].update(code=204),
            ),
            (
                "metric patroni_primary (leader): no longer exists",
                lambda seen: seen["metrics"]["leader"].pop("patroni_primary"),
            ),
            (
                "metric howdah_member_up (leader), labels: missing: ['member']",
                lambda seen: seen["metrics"]["leader"]["howdah_member_up"]["labels"].remove(
                    "member"
                ),
            ),
            (
                "gRPC method howdah.control.v1.Control/Explain: no longer exists",
                lambda seen: seen["grpc"]["methods"].pop("howdah.control.v1.Control/Explain"),
            ),
            (
                f"gRPC field {member}.role: was",
                lambda seen: seen["grpc"]["fields"][f"{member}.role"].update(number=55),
            ),
        ]
        for expected, change in changes:
            with self.subTest(expected):
                self.assert_failures(self.compare(change), expected)

    def test_reused_field_number_is_detected(self) -> None:
        fields = CONTRACT["grpc"]["fields"]
        name = "howdah.control.v1.Member.role"

        def rename(observed: Any) -> None:
            observed["grpc"]["fields"]["howdah.control.v1.Member.new"] = fields[name]
            del observed["grpc"]["fields"][name]

        expected = "gRPC field howdah.control.v1.Member.new: reuses the number of"
        self.assert_failures(self.compare(rename), f"gRPC field {name}: no longer", expected)


class OperationsTest(ChecksTest):
    def setUp(self) -> None:
        self.contract = CONTRACT["operations"]

    def test_incompatible_changes_are_detected(self) -> None:
        finding = "doctor [first standby stopped]: warning 1 about the first standby"
        gauge = "metric of the leader [maintenance mode]: patroni_is_paused"
        backups = "backup list [after a drill]"
        changes: Changes = [
            (f"`{finding}`: was true, is null", lambda seen: seen["values"].pop(finding)),
            (f"`{gauge}`: was 1.0, is 0", lambda seen: seen["values"].update({gauge: 0})),
            (
                f"`{backups}`, `backups[].label`: is missing",
                lambda seen: seen["documents"][backups].pop("backups[].label"),
            ),
            (
                "metric howdah_wal_archive_gap (leader [healthy]): no longer exists",
                lambda seen: seen["metrics"]["leader [healthy]"].pop("howdah_wal_archive_gap"),
            ),
        ]
        for expected, change in changes:
            with self.subTest(expected):
                observed, report = copy.deepcopy(self.contract), Report()
                change(observed)
                compare(self.contract, observed, report)
                self.assert_failures(report, expected)

    def test_a_situation_is_settled_only_with_all_its_results(self) -> None:
        observed = copy.deepcopy(self.contract)
        del observed["values"]["list [healthy]: writable"]
        self.assertFalse(agrees(self.contract, observed, "[healthy]"))
        self.assertTrue(agrees(self.contract, observed, "[no majority]"))
        self.assertTrue(agrees(self.contract, observed, None))
        observed["exit_codes"]["flush"] = 1
        self.assertFalse(agrees(self.contract, observed, None))

    def test_findings_are_counted_without_their_wording(self) -> None:
        warning = {"severity": "warning", "member": "", "local": False, "what": "a", "remedy": "b"}
        changes: list[dict[str, object]] = [
            {},
            {"what": "c"},
            {"member": "n2"},
            {"local": True},
            {"remedy": ""},
        ]
        self.assertEqual(
            [
                "warning 1 about the cluster",
                "warning 2 about the cluster",
                "warning 1 about the leader",
                "warning 1 about the machine",
            ],
            describe_findings([warning | change for change in changes], {"n2": "leader"}),
        )


class ChartTest(ChecksTest):
    def test_only_incompatible_changes_are_detected(self) -> None:
        recorded = CONTRACT["chart"]
        # The path of an object in the chart, keys to set in it, and the expected failures.
        values = "schema.properties"
        changes: list[tuple[str, dict[str, Any], list[str]]] = [
            (values, {"new": {"type": "string"}}, []),
            (f"{values}.instances", {"maximum": 99, "type": ["number", "string"]}, []),
            (f"{values}.clusterDomain", {"pattern": "^[a-z0-9.-]*[a-z0-9]$|^$"}, []),
            ("defaults.podLabels", {"new": "x"}, []),
            (f"{values}.rbac", {"properties": {}}, ["`rbac.create`: no longer exists"]),
            (f"{values}.instances", {"minimum": 2}, ["`instances`: minimum was 1, is 2"]),
            (f"{values}.instances", {"maximum": 9}, ["`instances`: maximum was 50, is 9"]),
            (f"{values}.hibernate", {"type": "string"}, ["`hibernate`: type was"]),
            (f"{values}.imagePullPolicy", {"enum": ["Always"]}, ["`imagePullPolicy`: enum was"]),
            (f"{values}.image", {"pattern": ":"}, ["`image`: pattern was null"]),
            (f"{values}.storage", {"required": ["size", "new"]}, ["`storage`: required was"]),
            (f"{values}.env.items", {"type": "string"}, ["`env.*`: type was"]),
            (f"{values}.config", {"additionalProperties": False}, ["`config.*`: is no longer"]),
            (f"{values}.config.properties", {"log": False}, ["`config.log`: is no longer"]),
            ("defaults.spread", {"onePerNode": None}, ["`spread.onePerNode`: was false, is null"]),
            ("defaults.storage", {"size": "1Gi"}, ['`storage.size`: was "10Gi", is "1Gi"']),
        ]
        for path, keys, expected in changes:
            with self.subTest(path=path, keys=keys):
                current, report = copy.deepcopy(recorded), Report()
                target: Any = current
                for name in path.split("."):
                    target = target[name]
                target.update(keys)
                check_chart(recorded, current, report)
                self.assert_failures(report, *expected)

    def test_changes_of_the_rendered_objects_are_detected(self) -> None:
        old = render(REPOSITORY)
        for values, expected in (
            ("podLabels.new=x", []),
            ("spread.onePerNode=true", ["podAntiAffinity"]),
            ("spread.requireZones=true", ["3 domains"]),
            ("resources.requests.memory=9Gi", ["9Gi memory", "lost demands"]),
            ("storage.size=1Gi", ["volumeClaimTemplates"]),
            ("podDisruptionBudget.enabled=false", ["no longer exists"]),
        ):
            with self.subTest(values=values):
                report = Report()
                compare_objects(old, render(REPOSITORY, "--set", values), "", report)
                self.assert_failures(report, *expected)

    def test_a_rule_for_the_placement_that_is_gone_is_detected(self) -> None:
        new = render(REPOSITORY)
        for values, expected in (
            ("spread.onePerNode=true", "lost demands on the nodes: ['podAntiAffinity"),
            ("spread.requireZones=true", "lost demands on the nodes: ['3 domains"),
        ):
            with self.subTest(values=values):
                report = Report()
                compare_objects(render(REPOSITORY, "--set", values), new, "", report)
                self.assert_failures(report, expected)

    def test_a_switch_without_a_default_must_not_get_one(self) -> None:
        recorded, report = read_chart(REPOSITORY), Report()
        recorded["defaults"]["spread"]["onePerNode"] = None
        check_chart(recorded, read_chart(REPOSITORY), report)
        self.assert_failures(report, "`spread.onePerNode`: was null, is false")


class UpgradeTest(ChecksTest):
    def test_the_level_is_that_of_the_cluster(self) -> None:
        for state, level in (
            (b'{"members": {"n1": {"feature_level": 3}}, "feature_level": 2}', 2),
            (b'{"members": {}}', 0),
        ):
            snapshot = HEADER.pack(b"magic", 2, 4, len(state)) + b"meta" + state + b"csum"
            self.assertEqual(level, snapshot_level(snapshot))

    def test_states_count_as_equal_only_if_they_were_compared(self) -> None:
        for new, expected in (
            ({7: 70, 8: 80}, []),
            ({7: 70, 8: 81}, ["differ after the entries [8]"]),
            ({9: 90}, ["never had the same index"]),
        ):
            report = Report()
            compare_checksums({6: 60, 7: 70, 8: 80}, new, "", report)
            self.assert_failures(report, *expected)

    def test_incomplete_audit_logs_are_detected(self) -> None:
        create, revoke, pause = (
            {"at": at, "who": "anna", "what": what, "outcome": "done"}
            for at, what in enumerate(("create ci", "revoke ci", "pause"))
        )
        log = [create, revoke, pause]
        self.assertIsNone(audit_problem([log, [create, revoke, pause | {"what": "P"}]], 3, "ci"))
        for expected, other in (
            ("2 entries for 3 commands", [create, revoke]),
            ("2 entries for 3 commands", [create, revoke, pause | {"outcome": ""}]),
            ("token ci is missing", [create, pause, pause]),
            ("differs between members", [create, revoke, pause | {"who": "n1"}]),
        ):
            self.assertIn(expected, audit_problem([log, other], 3, "ci") or "")


class BinaryTest(ChecksTest):
    """Checks a real binary, after changes to its output or to the contract."""

    def test_missing_key_in_the_output_is_detected(self) -> None:
        name = "config check of an invalid file"
        with scratch_directory() as directory:
            # This program is the binary without the key "fine" in its output.
            filtered = directory / "howdah"
            filtered.write_text(f"#!/bin/sh\n'{BINARY.resolve()}' \"$@\" | jq 'del(.fine)'\n")
            filtered.chmod(0o755)
            invalid = directory / "invalid.yml"
            invalid.write_text("scope: main\nnmae: n1\n")
            reports = []
            for binary in (BINARY, filtered):
                observer = Observer(Program(binary), lambda _: None)
                observer.command(name, "config", "check", "--static", str(invalid))
                documents = observer.result()["documents"]
                reports.append(Report())
                compare_document(
                    name, CONTRACT["documents"][name], documents.get(name), reports[-1]
                )
        self.assert_failures(reports[0])
        self.assert_failures(reports[1], f"JSON of `{name}`, `fine`: is missing")

    def test_changed_command_line_is_detected(self) -> None:
        contract = copy.deepcopy(CONTRACT)
        commands = contract["commands"]
        contract["commands"] = {name: commands[name] for name in ("dsn", "pki issue")}
        contract["commands"]["unknown"] = {"options": {}, "arguments": [], "sample_arguments": []}
        contract["other_command_lines"] = ["-o json list", "list --unknown-option"]
        options = commands["dsn"]["options"]
        options["--unknown-option"] = {
            "short": None,
            "long": "--unknown-option",
            "value_name": None,
        }
        options["--role"]["aliases"] = ["--unknown-alias"]
        options["--format"]["values"].append("unknown-format")
        commands["pki issue"]["options"]["--days"]["default"] = "30"
        report = Report()
        check_command_line(Program(BINARY), contract, report)
        self.assert_failures(
            report,
            "`howdah dsn --unknown-option`: is no longer accepted",
            "`howdah dsn --unknown-alias primary`: is no longer accepted",
            "`howdah dsn --format unknown-format`: is no longer accepted",
            'default of `howdah pki issue --days`: was "30", is "90"',
            "command `howdah unknown`: no longer exists",
            "`howdah list --unknown-option`: is no longer accepted",
        )

    def test_changed_configuration_is_detected(self) -> None:
        report = Report()
        with configuration_probe(Program(BINARY)) as probe:
            minimal = probe.write({})
            key = copy.deepcopy(CONTRACT["configuration"]["proxy.max_lag"])
            check_configuration_key(probe, minimal, "proxy.max_lag", key, report)
            self.assert_failures(report)
            key["accepted_values"].append("invalid")
            key["default"] = "1048576"
            key["change_requires"] = "reload"
            key["variables"].append("HOWDAH_UNKNOWN")
            check_configuration_key(probe, minimal, "proxy.max_lag", key, report)
            key["key"] = "proxy.unknown"
            key["accepted_values"] = []
            check_configuration_key(probe, minimal, "proxy.unknown", key, report)
        self.assert_failures(
            report,
            'configuration `proxy.max_lag: "invalid"`: is rejected',
            'default of `proxy.max_lag`: was "1048576", is "16777216"',
            "change of `proxy.max_lag`: required a reload, requires a restart",
            "variable HOWDAH_UNKNOWN: no longer sets",
            "configuration key `proxy.unknown`: no longer exists",
        )


class StoredDataTest(ChecksTest):
    def compare(self, fixture: str, change: Callable[[Any], object] | None = None) -> Report:
        """Compares the stored data with data that differs from it by one change."""
        expected = read_expected(VERSION.directory, fixture)
        current = copy.deepcopy(expected["seen"])
        if change:
            change(current)
        report = Report()
        root = (expected["root"], Path(expected["root"]))
        compare_state(expected["seen"], current, root, fixture, report)
        return report

    def test_equal_data_is_compatible(self) -> None:
        for fixture in FIXTURES:
            self.assert_failures(self.compare(fixture))

    def test_lost_data_is_detected(self) -> None:
        changes: Changes = [
            ("history, epoch 2", lambda seen: seen["history"][1].update(to="n3")),
            ("explain 3: returns no lines", lambda seen: seen["explain"].pop("3")),
            ("token deploy", lambda seen: seen["tokens"][0].update(role="admin")),
            ("tokens: unknown: ['new']", lambda seen: seen["tokens"].append({"name": "new"})),
            ("setting ttl: was 2, is None", lambda seen: seen["config"].pop("ttl")),
            (
                "member n1, fenced: was false, is true",
                lambda seen: seen["list"]["members"][0].update(fenced=True),
            ),
            ("audit: 1 entries missing", lambda seen: seen["audit"].pop(0)),
            ("events: 1 of 500", lambda seen: seen["events"].pop(100)),
            ("history --lost: missing", lambda seen: seen["lost"]["rescues"].clear()),
            ("REST /history", lambda seen: seen["rest_history"].pop(0)),
            ("epoch: decreased from 3 to 2", lambda seen: seen["list"].update(epoch=2)),
        ]
        for expected, change in changes:
            with self.subTest(expected):
                self.assert_failures(self.compare("async", change), f"async, {expected}")

    def test_lost_operations_are_detected(self) -> None:
        recorded = read_expected(SECOND_VERSION.directory, "async")["seen"]
        changes: list[tuple[list[str], Callable[[Any], object]]] = [
            ([], lambda seen: seen["backups"]["backups"].append({"label": "new"})),
            (["config history"], lambda seen: seen["versions"][2].update(by=None)),
            (["scheduled operations"], lambda seen: seen["scheduled"].pop()),
            (["backup list, backups"], lambda seen: seen["backups"]["backups"].pop(0)),
            (["backup list, tasks"], lambda seen: seen["backups"]["tasks"][2].update(done=False)),
            (["backup list, archive"], lambda seen: seen["backups"].update(archive="other")),
        ]
        for expected, change in changes:
            with self.subTest(expected):
                current, report = copy.deepcopy(recorded), Report()
                change(current)
                compare_operations(recorded, current, "async", report)
                self.assert_failures(report, *expected)

    def test_lost_members_and_outages_are_detected(self) -> None:
        recorded = read_expected(THIRD_VERSION.directory, "async")["seen"]

        def first(seen: Any, items: str, field: str) -> Any:
            return next(one for one in seen[items] if one[field])

        history = "extended_history"
        changes: list[tuple[list[str], Callable[[Any], object]]] = [
            ([], lambda seen: first(seen, history, "outage")["outage"].update(cause="reworded")),
            (["member list"], lambda seen: first(seen, "members", "witness").update(witness=False)),
            (
                ["member list"],
                lambda seen: seen["members"].append(seen["members"][0] | {"name": "n4"}),
            ),
            (["outages"], lambda seen: first(seen, history, "outage").update(outage=None)),
            (["outages"], lambda seen: first(seen, history, "outage")["outage"]["steps"].pop()),
            (["drills"], lambda seen: first(seen, history, "drill")["drill"].update(passed=False)),
        ]
        for expected, change in changes:
            with self.subTest(expected):
                current, report = copy.deepcopy(recorded), Report()
                change(current)
                compare_membership(recorded, current, "async", report)
                self.assert_failures(report, *expected)

    def test_only_the_killed_members_have_recent_transactions(self) -> None:
        token = RECENT_TOKEN.encode()
        with scratch_directory() as root:
            extract(THIRD_VERSION.directory / "fixtures/async/raft.tar.zst", root)
            for name in ("n1", "n2", "n3", "w"):
                require_only_in_recent(root / name / "raft", token)
            with self.assertRaisesRegex(ClusterError, "none of"):
                require_only_in_recent(root / "n1/raft", b"another token")
            (root / "n1/raft/copy").write_bytes(token)
            with self.assertRaisesRegex(ClusterError, "too"):
                require_only_in_recent(root / "n1/raft", token)
            extract(THIRD_VERSION.directory / "fixtures/quorum/raft.tar.zst", root)
            with self.assertRaisesRegex(ClusterError, "the mark has format 2"):
                require_only_in_recent(root / "n1/raft", token)


if __name__ == "__main__":
    unittest.main()
