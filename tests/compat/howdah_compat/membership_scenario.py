"""Recovers a cluster that has lost its majority, changes its members, and records the results."""

from howdah_compat.members import ADDRESSES, WITNESS, Members
from howdah_compat.new_cluster import add_witness
from howdah_compat.observer import Observer
from howdah_compat.process import poll
from howdah_compat.situations import observe_metrics


def observe_membership(observer: Observer, members: Members, survivor: str, *lost: str) -> None:
    observe_recovery(observer, members, survivor, *lost)
    observe_removal(observer, members, survivor, *lost)
    observe_witness(observer, members, survivor)
    adopt = ("adopt", "-c", str(members.root / survivor / "howdah.yml"))
    observer.exit_code("adopt on a running member", *adopt, "--yes")
    members.stop(survivor)
    observer.exit_code("adopt without --yes and without a terminal", *adopt)
    observer.exit_code("adopt", *adopt, "--yes")
    # The witness was not stopped, and must follow.
    members.start(survivor)
    members.wait_until_healthy(running=1)
    epoch = members.insist("list")["epoch"]
    members.wait_for(
        lambda status: status["quorum"] and status["epoch"] == epoch,
        "the witness has not joined the new group",
        f"list --endpoint {ADDRESSES[WITNESS]['control']}",
    )


def observe_recovery(observer: Observer, members: Members, survivor: str, *lost: str) -> None:
    observer.log("recovery")
    plan = observer.insist("recover --dry-run", "recover", "--dry-run")
    observer.values["recover --dry-run names the survivor"] = plan["survivors"] == [survivor]
    observer.values["recover --dry-run names the lost members"] = set(plan["lost"]) == set(lost)
    observer.exit_code("recover --yes without --lost", "recover", "--yes")
    result = observer.command("recover", "recover", "--lost", ",".join(lost), "--yes")
    observer.values["recover names the leader"] = result["leader"] == survivor
    members.wait_until_healthy(running=1)
    observer.values["kind of a recovery in history"] = members.insist("history")[-1]["kind"]
    observer.exit_code("recover with a majority", "recover", "--dry-run")


def observe_removal(observer: Observer, members: Members, survivor: str, *lost: str) -> None:
    observer.log("replaced and removed members")
    files = ("--dir", str(members.root), "--dry-run")
    observer.insist("member replace --dry-run", "member", "replace", lost[0], *files)
    observer.exit_code("member replace of a running member", "member", "replace", survivor, *files)
    remove = ("member", "remove")
    observer.insist("member remove --dry-run", *remove, lost[0], "--dry-run")
    observer.exit_code("member remove without --yes and without a terminal", *remove, *lost)
    observer.exit_code("member remove of an unknown member", *remove, "unknown", "--yes")
    observer.command("member remove", *remove, *lost, "--yes")
    observer.exit_code("member remove of the last server", *remove, survivor, "--yes")
    members.start(lost[0])
    poll(members.exited)
    observer.exit_codes["run of a removed member"] = members.stop(lost[0])[0]
    observer.insist("member add of a removed member", "member", "add", lost[0])


def observe_witness(observer: Observer, members: Members, leader: str) -> None:
    observer.log("a witness")
    add = ("member", "add", "w2=127.0.0.2", "--witness", "--zone", "c", "--dir", str(members.root))
    observer.command("member add", *add)
    for path in (members.root / "w2").rglob("*.*"):
        observer.values[f"member add writes {path.relative_to(members.root)}"] = True
    add_witness(members)
    roles, tag = {leader: "leader", WITNESS: "witness"}, "[witness]"

    def observe(trial: Observer) -> None:
        for one in (trial.command(f"list {tag}", "list") or {}).get("witnesses", []):
            for field in ("role", "state"):
                trial.values[f"list {tag}: witness, {field}"] = one[field]
        for one in trial.command(f"member list {tag}", "member", "list") or []:
            for field in ("witness", "vote", "leaving", "reachable"):
                trial.values[f"member list {tag}: {roles[one['name']]}, {field}"] = one[field]
        for name, role in roles.items():
            url = f"http://{ADDRESSES[name]['rest']}"
            for path in ("/ready", "/liveness", "/primary", "/replica", "/cluster"):
                trial.query(f"{role} {tag}", url, path)
            observe_metrics(trial, f"{role} {tag}", url, roles)

    observer.settled(observe, tag)
