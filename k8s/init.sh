#!/usr/bin/env bash
# Waits for the first pod, and runs `coterie init` in it, with the pod's own credentials.
#
# If all volumes are empty, this creates an empty cluster. If they were lost, restore a backup instead.
# NAMESPACE and FULLNAME select another namespace and StatefulSet than coterie.
# INIT_SECONDS limits the wait for the first pod, and then the wait for the other initial members.
set -euo pipefail

[ $# = 0 ] || { echo "usage: $0" >&2; exit 2; }
namespace=${NAMESPACE:-coterie}
pod=${FULLNAME:-coterie}-0
seconds=${INIT_SECONDS:-900}

coterie() {
    kubectl -n "$namespace" exec "$pod" -- coterie "$@"
}

# No pod is ready before the cluster exists, so wait only until the container runs.
echo "Waiting for the pod $pod in the namespace $namespace."
until error=$(coterie --version 2>&1); do
    if [ "$SECONDS" -ge "$seconds" ]; then
        echo "init.sh: $pod is not running: $error" >&2
        exit 1
    fi
    sleep 1
done
coterie init --timeout "${seconds}s"
