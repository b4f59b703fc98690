"""Runs k8s/job.sh against a stand-in for the API server, and checks the Jobs that it creates."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import yaml

from flows import demand
from manifests import check_pod, check_schema

# The real kubectl edits the manifest. The Job runs for one poll, and then has the given conditions.
KUBECTL = """#!/bin/sh
case "$*" in
    "patch --local "*) exec "$REAL_KUBECTL" "$@" ;;
    "-n coterie create job "*) cat "$STATE/template" ;;
    "-n coterie create -f -") cat >"$STATE/created" ;;
    "-n coterie get job "*) if [ -e "$STATE/polled" ]; then echo "$CONDITIONS"; else : >"$STATE/polled"; fi ;;
    "-n coterie logs "*) echo "the log" ;;
    "-n coterie delete job "*) ;;
    *) exit 1 ;;
esac
"""


def containers(job: Any) -> list[Any]:
    """The containers of a Job, in the order in which they run."""
    pod = job["spec"]["template"]["spec"]
    return [*pod.get("initContainers", []), *pod["containers"]]


def run(
    kubectl: str,
    cron_job: Any,
    arguments: list[str],
    conditions: str = "SuccessCriteriaMet Complete",
) -> tuple[int, Any]:
    """The exit code of the script, and the Job that it created."""
    owner = {"apiVersion": "batch/v1", "kind": "CronJob", "name": "coterie-backup", "uid": "1"}
    template = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": "job", "ownerReferences": [owner]},
        "spec": cron_job["spec"]["jobTemplate"]["spec"],
    }
    with tempfile.TemporaryDirectory() as state:
        Path(state, "template").write_text(json.dumps(template))
        Path(state, "kubectl").write_text(KUBECTL)
        Path(state, "kubectl").chmod(0o755)
        env = os.environ | {
            "PATH": f"{state}:{os.environ['PATH']}",
            "REAL_KUBECTL": os.path.abspath(kubectl),
            "STATE": state,
            "CONDITIONS": conditions,
            "NAMESPACE": "coterie",
            "FULLNAME": "coterie",
            "POLL_SECONDS": "0",
        }
        command = ["k8s/job.sh", *arguments]
        done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=60)
        demand(Path(state, "created").exists(), f"job.sh created no Job: {done.stderr}")
        job = yaml.safe_load(Path(state, "created").read_text())
    logs = "the log\n" * len(containers(job))
    demand(done.stdout == logs, f"job.sh did not print each log: {done.stderr}")
    check_schema(job)
    check_pod(job["spec"]["template"], set())
    return done.returncode, job


def check_commands(kubectl: str, cron_job: Any) -> None:
    code, job = run(kubectl, cron_job, [])
    demand(code == 0 and job["metadata"]["ownerReferences"], "a manual backup does not count")

    arguments = ["restore", '/backups/a "b"', "--addr=coterie:7400"]
    code, job = run(kubectl, cron_job, arguments, "FailureTarget Failed")
    demand(code == 1, "a failed Job is not reported")
    demand(job["spec"]["template"]["spec"]["containers"][0]["args"] == arguments, "wrong arguments")
    demand("coterie-token-kubectl" in json.dumps(job), "a restore cannot write")
    demand(not job["metadata"].get("ownerReferences"), "a restore counts as a backup")

    code, job = run(kubectl, cron_job, ["--mount", "data-coterie-0", "salvage"])
    pod = job["spec"]["template"]["spec"]
    mount = {"name": "data-coterie-0", "mountPath": "/mnt/data-coterie-0", "readOnly": True}
    demand(code == 0 and mount in pod["containers"][0]["volumeMounts"], "the claim is not mounted")
    demand(pod["volumes"][-1]["persistentVolumeClaim"]["claimName"] == mount["name"], "wrong claim")
    demand("coterie-token-kubectl" not in json.dumps(job), "a salvage gets the admin token")
    demand(job["spec"]["ttlSecondsAfterFinished"] <= 60, "its pod blocks deleting the claim")
    demand(len(containers(job)) == 1, "a command also takes or uploads a backup")
    demand(not job["spec"].get("podFailurePolicy"), "its failure policy names absent containers")


def check_a_backup_that_is_not_whole(cron_job: Any) -> None:
    """Every upload runs, and the Job then fails without taking another backup."""
    job = cron_job["spec"]["jobTemplate"]
    flags = {"--allow-torn", "--accept-loss"}
    *earlier, last = containers(job)
    for step in earlier:
        is_accepted = step["args"][0] != "backup" or flags <= set(step["args"])
        demand(is_accepted, f"{step['name']} would stop the upload")
    demand(last["args"][0] == "backup" and not flags & set(last["args"]), "the Job would succeed")
    rules = job["spec"]["podFailurePolicy"]["rules"]
    codes = [rule["onExitCodes"] for rule in rules if rule["action"] == "FailJob"]
    final = {it["containerName"] for it in codes if (8 in it["values"]) == (it["operator"] == "In")}
    demand(last["name"] in final, "the Job would be retried")


def copy(root: Path, steps: list[Any]) -> bool:
    """Runs rclone's containers, with directories of `root` as the volumes and the bucket."""
    env = {"PATH": os.environ["PATH"], "RCLONE_CONFIG": os.devnull, "RCLONE_RETRIES": "1"}
    for step in steps:
        words = [word.replace("$(REMOTE)", "bucket").lstrip("/") for word in step["args"]]
        # Debian's rclone always writes in place. It rejects the flag, but ignores the variable.
        env["RCLONE_INPLACE"] = str("--inplace" in words).lower()
        words = [word for word in words if word != "--inplace"]
        done = subprocess.run(
            ["rclone", *words], cwd=root, env=env, capture_output=True, check=False
        )
        if done.returncode:
            return False
    return True


def files(root: Path) -> dict[str, str]:
    return {str(it.relative_to(root)): it.read_text() for it in root.rglob("*") if it.is_file()}


def check_bucket(kubectl: str, cron_job: Any, root: Path) -> None:
    backup, *upload, _ = containers(cron_job["spec"]["jobTemplate"])
    demand("credentials" in json.dumps(backup), "the backup has no token")
    demand("credentials" not in json.dumps(upload), "rclone gets the cluster's token")
    if not shutil.which("rclone"):
        print("skipped: the upload, because rclone is not installed")
        return
    volume, bucket = root / "backups", root / "bucket"
    data, manifest = {"1Z/data-000001.bin": "data"}, {"1Z/manifest.json": "manifest"}
    unfinished = {"2Z/data-000001.bin": "part", "2Z/checkpoint.json": "checkpoint"}
    whole = data | manifest
    for name, text in (whole | unfinished).items():
        (volume / name).parent.mkdir(parents=True, exist_ok=True)
        (volume / name).write_text(text)
    demand(copy(root, upload[:1]) and files(bucket) == data, "finished data must go first")
    demand(copy(root, upload[1:]) and files(bucket) == whole, "the manifest is not uploaded")
    for name in whole:
        (volume / name).write_text("another backup")
    demand(not copy(root, upload) and files(bucket) == whole, "a name collision must fail")
    shutil.rmtree(volume)
    volume.mkdir()
    demand(copy(root, upload) and files(bucket) == whole, "an empty volume changes the bucket")
    for arguments, to, expected in (["list"], "catalog", manifest), (["fetch", "1Z"], "backups", whole):
        steps = containers(run(kubectl, cron_job, arguments)[1])[:-1]
        demand(copy(root, steps) and files(root / to) == expected, f"{arguments} copies wrongly")


def main(kubectl: str, *rendered: str) -> None:
    for path in rendered:
        documents = yaml.safe_load_all(Path(path).read_text())
        (cron_job,) = (one for one in documents if one and one["kind"] == "CronJob")
        check_commands(kubectl, cron_job)
        check_a_backup_that_is_not_whole(cron_job)
        if "coterie-upload" in cron_job["metadata"]["labels"]:
            with tempfile.TemporaryDirectory() as root:
                check_bucket(kubectl, cron_job, Path(root))
    print("checked: k8s/job.sh")


if __name__ == "__main__":
    main(*sys.argv[1:])
