"""Compares what the charts of two versions render from the same values, without a cluster."""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

from howdah_compat.chart import CHART
from howdah_compat.process import ClusterError, NotInstalledError, scratch_directory
from howdah_compat.report import Report
from howdah_compat.versions import REPOSITORY

# The rendered objects, by kind and name.
Objects = dict[str, Any]

# Values to try besides the defaults and the examples of the released chart.
LAYOUTS = ("instances=1", "instances=2,witness.enabled=true", "spread.onePerNode=true")
# The fields of `spec` that Kubernetes refuses to change, or on which clients rely.
FIXED = {
    "StatefulSet": (
        "selector",
        "serviceName",
        "podManagementPolicy",
        "volumeClaimTemplates",
        "replicas",
        "ordinals",
    ),
    "Service": ("type", "clusterIP"),
}


def render(checkout: Path, *options: str) -> Objects:
    """Omits Helm's hooks, which do not outlast an installation."""
    helm = shutil.which("/var/tmp/howdah-kubernetes/conda/bin/helm") or shutil.which("helm")
    if not helm:
        raise NotInstalledError("Helm is not installed; run `tools/needs compat`")
    command = [helm, "template", "pg", str(checkout / CHART), "--no-hooks", *options]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    if done.returncode != 0:
        raise ClusterError(f"{' '.join(command)}: {done.stderr}")
    objects = filter(None, yaml.safe_load_all(done.stdout))
    return {identity(one): one for one in objects}


def identity(rendered: Any) -> str:
    """The name of the Job for an update ends with a hash of the values and the chart's version."""
    name = re.sub(r"-update-[0-9a-f]{6}$", "-update", rendered["metadata"]["name"])
    return f"{rendered['kind']} {name}"


def check_rendering(commit: str, report: Report) -> None:
    git = ["git", "-C", str(REPOSITORY), "archive", commit, "deploy"]
    archive = subprocess.run(git, check=False, capture_output=True)
    if archive.returncode != 0:
        raise NotInstalledError(f"this clone lacks commit {commit}; run `git fetch --unshallow`")
    with scratch_directory() as old:
        subprocess.run(["tar", "-xC", old], input=archive.stdout, check=True)
        cases: dict[str, list[str]] = {"the defaults": [], "--is-upgrade": ["--is-upgrade"]}
        cases |= {values: ["--set", values] for values in LAYOUTS}
        cases |= {path.name: ["-f", str(path)] for path in (old / CHART).glob("examples/*.yaml")}
        for case, options in cases.items():
            subject = f"chart of {commit} with {case}"
            released, current = render(old, *options), render(REPOSITORY, *options)
            compare_objects(released, current, subject, report)


def compare_objects(old: Objects, new: Objects, case: str, report: Report) -> None:
    for name, released in old.items():
        subject, kind = f"{case}, {name}", released["kind"]
        report.check(name in new, subject, "no longer exists")
        if name not in new or kind not in FIXED:
            continue
        was, now = released["spec"], new[name]["spec"]
        for field in FIXED[kind]:
            report.check_equal(f"{subject}, {field}", was.get(field), now.get(field))
        if kind == "Service":
            missing = ports(was) - ports(now)
            report.check(not missing, subject, f"lacks the ports {sorted(missing)}")
        else:
            before, after = (set(demands(one["template"]["spec"])) for one in (was, now))
            added, gone = after - before, before - after
            report.check(not added, subject, f"has new demands on the nodes: {sorted(added)}")
            report.check(not gone, subject, f"has lost demands on the nodes: {sorted(gone)}")


def ports(service: Any) -> set[tuple[int, str]]:
    return {(port["port"], port.get("protocol", "TCP")) for port in service.get("ports", [])}


def demands(pod: Any) -> Iterator[str]:
    """Describes each condition that can keep a pod from being scheduled."""
    for rule in pod.get("topologySpreadConstraints", []):
        if rule["whenUnsatisfiable"] == "DoNotSchedule":
            yield f"a skew of {rule['maxSkew']} in {rule['topologyKey']}"
            if rule.get("minDomains", 1) > 1:
                yield f"{rule['minDomains']} domains of {rule['topologyKey']}"
    for kind, rules in pod.get("affinity", {}).items():
        if required := (rules or {}).get("requiredDuringSchedulingIgnoredDuringExecution"):
            yield f"{kind} {json.dumps(required, sort_keys=True)}"
    for label, value in pod.get("nodeSelector", {}).items():
        yield f"the label {label}={value}"
    for container in [*pod.get("initContainers", []), *pod["containers"]]:
        for resource, amount in container.get("resources", {}).get("requests", {}).items():
            yield f"{amount} {resource} for {container['name']}"
