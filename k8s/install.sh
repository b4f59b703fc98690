#!/usr/bin/env bash
# Installs an overlay or a file of manifests. On a first install, it then creates the cluster with `coterie init`.
#
#   k8s/install.sh k8s/overlays/prod
#
# It refuses a namespace in which the nodes run, and reopens the data of any kept claims. The manifests have
# no Job for init, because a later `kubectl apply` would run it again, perhaps after the volumes were lost.
# NAMESPACE and FULLNAME select another namespace and StatefulSet than coterie.
set -euo pipefail

if [ $# != 1 ] || [ ! -e "$1" ]; then
    echo "usage: $0 OVERLAY | FILE" >&2
    exit 2
fi
namespace=${NAMESPACE:-coterie}
name=${FULLNAME:-coterie}
init=$(dirname "$0")/init.sh

# If this fails, nothing is applied.
objects=$(kubectl -n "$namespace" get statefulsets,pods,persistentvolumeclaims -o name)
if running=$(grep -E -m 1 "^(statefulset.apps/$name|pod/$name-[0-9]+)$" <<<"$objects"); then
    echo "install.sh: $running already exists, so nothing was applied. To upgrade, use 'kubectl apply'." \
        "If the first install never finished, run $init." >&2
    exit 1
fi
found=$(grep -E -m 1 "^persistentvolumeclaim/data-$name-[0-9]+$" <<<"$objects" || true)

# With -n, kubectl refuses objects of another namespace than the one that was checked.
if [ -d "$1" ]; then
    kubectl apply -k "$1" -n "$namespace"
else
    kubectl apply -f "$1" -n "$namespace"
fi

if [ -n "$found" ]; then
    echo "Not running 'coterie init', because $found already existed. If the first install never finished, run $init."
elif ! "$init"; then
    echo "install.sh: 'coterie init' did not succeed. Correct the cause, and run $init." >&2
    exit 1
fi
