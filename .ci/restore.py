"""Runs k8s/restore.sh and k8s/install.sh against stand-ins, and checks what they would destroy or create."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

# kubectl and job.sh log their arguments, and fail if those match the pattern FAIL.
STAND_IN = """#!/bin/bash
echo "$*" >>"$LOG"
[[ $* =~ $FAIL ]] && exit 1
case "$*" in
    list) echo " NAME STATE KEYS"; echo "$BACKUPS" ;;
    *"get configmap/"*) echo "$STATE" ;;
    *"get pvc "*) printf '%s\\n' coterie-backups=uid-b data-coterie-x-0=uid-x data-coterie-0=uid-0 ;;
    *"get statefulsets,"*) echo "$OBJECTS" ;;
    *envFrom*) echo "$NODE_ENV" ;;
    *replicas}|*"={.metadata.name}") echo 3 ;;
esac
"""
SERIES = "1Z finished 1 0 9 same as newest\n2Z finished 1 0 9 same as newest\n3Z unfinished"
DEFAULTS = {
    "STATE": "closed|uid-0|salvage-1|uid-0",
    "BACKUPS": SERIES,
    "NODE_ENV": "POD_NAME coterie-restore",
    "FAIL": "^$",
    "OBJECTS": "",
    "INIT_SECONDS": "0",
}
UNSALVAGED = "closed|uid-0||"
OPEN = '{"data": null}'
INIT = "exec coterie-0 -- coterie init"


class Script(unittest.TestCase):
    script: str

    def calls(self, step: str, code: int, **scene: str) -> str:
        """Runs a step that must exit with `code`, and returns the calls that it made."""
        with tempfile.TemporaryDirectory() as root:
            for name in ("kubectl", "job.sh"):
                Path(root, name).write_text(STAND_IN)
                Path(root, name).chmod(0o755)
            env = DEFAULTS | scene | {"PATH": f"{root}:{os.environ['PATH']}", "LOG": f"{root}/log"}
            shutil.copy("k8s/init.sh", root)
            command = [shutil.copy(self.script, root), *step.split()]
            done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
            self.assertEqual(done.returncode, code, done.stderr)
            return Path(root, "log").read_text()


class Install(Script):
    script = "k8s/install.sh"

    def test_a_first_install_runs_init_after_applying(self) -> None:
        others = "statefulset.apps/coterie-x\npod/coterie-client\npersistentvolumeclaim/coterie-backups"
        self.assertRegex(self.calls("k8s/overlays/prod", 0, OBJECTS=others), f"(?s)apply -k .*{INIT}")

    def test_a_running_cluster_is_left_alone(self) -> None:
        for found in "statefulset.apps/coterie", "pod/coterie-1":
            calls = self.calls("k8s/overlays/prod", 1, OBJECTS=f"pod/other\n{found}")
            self.assertNotIn("apply", calls)
            self.assertNotIn(INIT, calls)

    def test_a_reinstall_over_kept_claims_does_not_run_init(self) -> None:
        calls = self.calls("k8s/overlays/prod", 0, OBJECTS="pod/other\npersistentvolumeclaim/data-coterie-12")
        self.assertIn("apply -k", calls)
        self.assertNotIn(INIT, calls)

    def test_init_does_not_follow_a_failure(self) -> None:
        for failing in "get statefulsets", "^apply", "--version":
            self.assertNotIn(INIT, self.calls("k8s/overlays/prod", 1, FAIL=failing))


class Restore(Script):
    script = "k8s/restore.sh"

    def test_only_load_runs_init(self) -> None:
        for step in "close", "salvage", "open":
            self.assertNotIn(INIT, self.calls(step, 0))

    def test_a_salvage_is_verified_before_the_deletion_and_restored_before_opening(self) -> None:
        calls = self.calls("load", 0)
        steps = ["salvage-1 --verify", "delete pvc data-coterie-0 --", INIT, "restore /backups/salvage-1"]
        positions = [calls.index(step) for step in [*steps, OPEN]]
        self.assertEqual(positions, sorted(positions))

    def test_nothing_changes_after_a_failed_step_or_in_doubt(self) -> None:
        for step, scene in [
            ("load --discard-volumes", {"STATE": ""}),
            ("load", {"STATE": "|uid-0|salvage-1|uid-0"}),
            ("load", {"STATE": UNSALVAGED}),
            ("load 2Z", {}),
            ("load --discard-volumes", {"FAIL": "--verify|^fetch"}),
            ("load", {"FAIL": "^list"}),
            ("load", {"FAIL": "get pvc"}),
            ("load", {"BACKUPS": f"0Z finished 9 0 9 other\n{SERIES}"}),
            ("load", {"BACKUPS": f"{SERIES}\n4Z unreadable - - - unknown"}),
            ("close", {"NODE_ENV": "POD_NAME "}),
            ("close", {"NODE_ENV": "COTERIE__LISTEN__REDIS coterie-restore"}),
            ("open", {"STATE": ""}),
        ]:
            with self.subTest(step=step, scene=scene):
                self.assertNotRegex(self.calls(step, 1, **scene), "delete|patch")

    def test_a_failed_salvage_is_not_recorded(self) -> None:
        self.assertIn("annotate", self.calls("salvage", 0, STATE=UNSALVAGED))
        self.assertNotIn("annotate", self.calls("salvage", 1, STATE=UNSALVAGED, FAIL="^--mount"))

    def test_a_failed_restore_keeps_applications_out(self) -> None:
        self.assertNotIn(OPEN, self.calls("load", 1, FAIL="^restore"))

    def test_a_flaw_is_accepted_in_every_step_but_only_on_request(self) -> None:
        flags = "--allow-torn --accept-loss"
        calls = self.calls(f"load {flags}", 0, FAIL="--verify").splitlines()
        steps = [call.split()[0] for call in calls if call.endswith(flags)]
        self.assertEqual(steps, ["backup", "fetch", "restore"])
        self.assertNotRegex(self.calls("load", 0), "--allow-torn|--accept-loss")

    def test_new_volumes_are_neither_salvaged_nor_deleted(self) -> None:
        self.assertNotIn("--mount", self.calls("salvage", 0, STATE="closed|||"))
        calls = self.calls("load", 0, STATE="closed|||", FAIL="--verify")
        self.assertIn("fetch 2Z", calls)
        self.assertNotIn("delete pvc", calls)


if __name__ == "__main__":
    unittest.main()
