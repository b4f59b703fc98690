"""Runs k8s/job.sh against a stand-in for the API server, and checks the Jobs that it creates."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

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
    *) exit 1 ;;
esac
"""


def run(kubectl, cron_job, arguments, conditions="SuccessCriteriaMet Complete"):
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
            "POLL_SECONDS": "0",
        }
        command = ["k8s/job.sh", *arguments]
        done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=60)
        demand(done.stdout == "the log\n", f"job.sh did not print the log: {done.stderr}")
        job = yaml.safe_load(Path(state, "created").read_text())
    check_schema(job)
    check_pod(job["spec"]["template"], set())
    return done.returncode, job


def main(kubectl, rendered):
    documents = yaml.safe_load_all(Path(rendered).read_text())
    (cron_job,) = (one for one in documents if one and one["kind"] == "CronJob")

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
    print("checked: k8s/job.sh")


if __name__ == "__main__":
    main(*sys.argv[1:])
