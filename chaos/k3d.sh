#!/usr/bin/env bash
# Runs Coterie on a k3d cluster. Under load, the chaos harness kills and restarts pods and deletes
# their volumes. It then checks every acknowledged write to ordinary keys, registers and Redis keys.
#
#   chaos/k3d.sh                    create a cluster, run the test, delete the cluster
#   chaos/k3d.sh --existing         use kubectl's current cluster, and do not delete it
#   chaos/k3d.sh --keep             keep the cluster and the deployment afterwards
#   chaos/k3d.sh --scenario FILE    run another scenario, such as chaos/scenarios/kubernetes-scale.toml
#   chaos/k3d.sh --image NAME       use an image that the cluster can pull, instead of building one
#   chaos/k3d.sh -- --seconds 300   pass the arguments after -- to `coterie-chaos run`
#
# The script builds an image from this checkout and imports it into k3d. Other clusters require --image.
# For that build, Docker needs 6 GiB of memory.
# Warning: if Coterie already runs in an existing cluster, the test deletes its pods and volumes.
# Set K3S_IMAGE to choose the Kubernetes version of a new cluster.
#
# The report is written to chaos-k3d.html and the history to chaos-k3d.ndjson.
#
# Exit codes:
#   0  Every invariant held
#   1  An invariant was violated
#   2  Usage error, or setup failed
#   3  The run is invalid
#   4  Every invariant held, but the pods of a new cluster were not ready 60 s after `kubectl apply`
set -euo pipefail
cd "$(dirname "$0")/.."

readonly CLUSTER=coterie-chaos
readonly NAMESPACE=coterie
readonly IMAGE=coterie:0.3.0
# What k3d takes by itself depends on how it was built, and may be years old.
readonly K3S_IMAGE=${K3S_IMAGE:-rancher/k3s:v1.34.1-k3s1}
# The pods' preStop hook sleeps without a shell, and `k3d image import` needs its flag --mode.
readonly KUBERNETES_MIN=1.30 K3D_MIN=5.2
# The image's release build peaks at 5 GiB, and Docker Desktop gets only half of the host's memory by default.
readonly BUILD_MEMORY_MIB=6144
readonly OVERLAY=k8s/overlays/k3d
readonly REPORT=chaos-k3d.html HISTORY=chaos-k3d.ndjson
# In seconds. k3d fetches its own images first.
readonly CLUSTER_WITHIN=600 IMPORT_WITHIN=180 SYSTEM_WITHIN=180 PODS_WITHIN=180 GONE_WITHIN=180
# What is promised of pods whose image is there. Later than that is a failure, but no reason to break off.
readonly READY_WITHIN=60 TOO_SLOW=4

usage() {
    sed -n '2,/^[^#]/s/^# \{0,1\}//p' "chaos/$(basename "$0")"
    exit 2
}

existing=false keep=false image='' scenario=chaos/scenarios/kubernetes.toml
while [ $# -gt 0 ]; do
    case $1 in
        --existing) existing=true ;;
        --keep) keep=true ;;
        --image) [ $# -gt 1 ] || usage; image=$2; shift ;;
        --scenario) [ $# -gt 1 ] || usage; scenario=$2; shift ;;
        --) shift; break ;;
        *) usage ;;
    esac
    shift
done

say() { printf '\n=== %s\n' "$*"; }
of_coterie() { kubectl --namespace "$NAMESPACE" "$@"; }
# Ends what takes longer than so many seconds. Not every system has a program for that; all have perl.
within() {
    if command -v timeout >/dev/null; then
        timeout --foreground "$@"
    else
        # An alarm of its own would not do: programs written in Go ignore it.
        perl -e '$seconds = shift; $child = fork // exit 1; $child or exec @ARGV or exit 127;
            $SIG{ALRM} = sub { kill KILL => $child }; alarm $seconds; waitpid $child, 0; exit !!$?' "$@"
    fi
}
# Images that are fetched, volumes that are made, probes that fail.
events() { of_coterie get events --sort-by=.metadata.creationTimestamp | tail -n 30 || true; }

# Each Kubernetes node of a k3d cluster is a Docker container of the same name.
every_node_has_image() {
    local nodes node complete=true
    nodes=$(kubectl get nodes --output 'jsonpath={.items[*].metadata.name}') && [ -n "$nodes" ] || return 1
    for node in $nodes; do
        if ! docker exec "$node" crictl inspecti "docker.io/library/$IMAGE" >/dev/null; then
            echo "The node $node does not have the image $IMAGE." >&2
            complete=false
        fi
    done
    $complete
}

missing=0
need() { # program, how to get it
    command -v "$1" >/dev/null && return
    printf 'missing: %s. %s\n' "$1" "$2" >&2
    missing=1
}
# A version that cannot be read passes, because a development build may work.
need_version() { # what, text that holds its version, the oldest that works, what to do
    [[ $2 =~ ([0-9]+)\.([0-9]+) ]] || return 0
    local major=${BASH_REMATCH[1]} minor=${BASH_REMATCH[2]}
    ((10#$major * 1000 + 10#$minor < ${3%.*} * 1000 + ${3#*.})) || return 0
    echo "too old: $1 is version $major.$minor, but $3 or later is required. $4" >&2
    exit 2
}
need_server() {
    local versions server
    versions=$(kubectl version --output json) || {
        echo "kubectl cannot reach a cluster. Set KUBECONFIG, or omit --existing." >&2
        exit 2
    }
    server=$(tr -d ' \n' <<<"$versions" | sed -n 's/.*"serverVersion":{[^}]*"gitVersion":"\([^"]*\).*/\1/p')
    need_version "the cluster's Kubernetes" "$server" "$KUBERNETES_MIN" "For a new k3d cluster, set K3S_IMAGE."
}
need_engine() {
    need docker "https://docs.docker.com/engine/install, or Debian's docker.io"
    need k3d "https://k3d.io/#installation"
    [ "$missing" = 0 ] || exit 2
    docker info >/dev/null 2>&1 || {
        echo "Docker does not respond. Start it (systemctl start docker), and check that you are in the docker group." >&2
        exit 2
    }
    need_version k3d "$(k3d version | sed -n '/^k3d/p')" "$K3D_MIN" "See https://k3d.io/#installation"
}
# A size that cannot be read passes, as a version does.
need_build_memory() {
    local bytes
    bytes=$(docker info --format '{{.MemTotal}}') || return 0
    [[ $bytes =~ ^[1-9][0-9]*$ ]] && ((bytes >> 20 < BUILD_MEMORY_MIB)) || return 0
    echo "too little memory: Docker has $((bytes >> 20)) MiB, but building the image needs $BUILD_MEMORY_MIB MiB." \
        "Give Docker more (in Docker Desktop: Settings, Resources), or pass a built image with --image." >&2
    exit 2
}
need cargo "Rust: https://rustup.rs"
cxx=${CXX:-c++}
need "${cxx%% *}" "A C++ compiler, such as Debian's g++"
need kubectl "https://kubernetes.io/docs/tasks/tools"
command -v timeout >/dev/null || need perl "It stands in for timeout from coreutils"
[ -r "$scenario" ] || { echo "missing: the scenario $scenario (paths are relative to the repository root)" >&2; missing=1; }
[ -d "$OVERLAY" ] || { echo "missing: $OVERLAY. Run this script from a complete checkout." >&2; missing=1; }
if ! $existing; then
    need_engine
    need_version "K3S_IMAGE's Kubernetes" "$(sed -n 's|.*:\(v[^:/]*\)$|\1|p' <<<"${K3S_IMAGE%@*}")" "$KUBERNETES_MIN" \
        "Choose a newer image."
    # It may be in use: kept by an earlier run, or of one that goes on.
    if k3d cluster list "$CLUSTER" >/dev/null 2>&1; then
        cat >&2 <<-END
	The cluster $CLUSTER already exists. To delete it: k3d cluster delete $CLUSTER
	To use it: KUBECONFIG=\$(k3d kubeconfig write $CLUSTER) chaos/k3d.sh --existing
	END
        exit 2
    fi
fi
[ "$missing" = 0 ] || exit 2
# What matters about kubectl's version is whether its kustomize understands the overlay.
manifests=$(kubectl kustomize "$OVERLAY") || {
    echo "kubectl cannot render $OVERLAY. It is probably too old: $(kubectl version --client 2>&1 | head -n 1)" >&2
    echo "Install $KUBERNETES_MIN or later from https://kubernetes.io/docs/tasks/tools" >&2
    exit 2
}

# The cluster of k3d that an image is to be brought to, if one is.
k3d_cluster=$CLUSTER is_there=false
if $existing; then
    # Whoever may see nothing but one namespace may see this.
    need_server
    phase=$(kubectl get namespace "$NAMESPACE" --output 'jsonpath={.status.phase}' 2>/dev/null || true)
    if [ "$phase" = Terminating ]; then
        say "Waiting for the namespace of an earlier run to be deleted"
        kubectl wait --for=delete "namespace/$NAMESPACE" --timeout="${GONE_WITHIN}s" || exit 2
    fi
    # A call that fails is no answer: what is there would be replaced, and taken away in the end.
    found=$(of_coterie get statefulset coterie --ignore-not-found --output name) || exit 2
    [ -z "$found" ] || is_there=true
    context=$(kubectl config current-context 2>/dev/null || true)
    k3d_cluster=${context#k3d-}
    if $is_there || [ -n "$image" ]; then
        k3d_cluster=
    elif [ "$k3d_cluster" != "$context" ]; then
        need_engine
    else
        echo "This is not a k3d cluster. Push an image to a registry that it can reach (docs/kubernetes.md)," \
            "and pass that image with --image." >&2
        exit 2
    fi
elif [ -n "$image" ]; then
    k3d_cluster=
fi
[ -z "$k3d_cluster" ] || need_build_memory

made=false applied=false ran=false had_namespace=false late=false scratch=$(mktemp -d)

# What was applied, without a namespace that was there before: more than Coterie may live in it.
# shellcheck disable=SC2317 # a trap calls what calls it
applied_here() {
    awk -v keep="$had_namespace" '
        function tell() { if (!(keep == "true" && namespace)) printf "%s", text; text = ""; namespace = 0 }
        /^---$/ { tell() }
        /^kind: Namespace$/ { namespace = 1 }
        { text = text $0 "\n" }
        END { tell() }' "$scratch/manifests.yaml"
}

# shellcheck disable=SC2317 # a trap calls it
cleanup() {
    code=$?
    trap - EXIT
    # Another Ctrl-C would leave the cluster behind, and so would output that nobody reads any more.
    set +e
    trap '' INT TERM HUP PIPE
    # Why the pods were late, they have said when they were ready.
    if [ "$code" != 0 ] && [ "$code" != "$TOO_SLOW" ] && $applied; then
        say "Pod status, events and logs"
        of_coterie get pods --output wide || true
        events
        of_coterie logs --tail=20 --prefix --selector app.kubernetes.io/name=coterie || true
    fi
    if $keep && $made; then
        say "The cluster was kept. To delete it: k3d cluster delete $CLUSTER"
        # The one that this script used goes with its folder.
        echo "export KUBECONFIG=\$(k3d kubeconfig write $CLUSTER)"
        echo "kubectl --namespace $NAMESPACE get pods"
    elif $keep; then
        say "The deployment was kept. To see it: kubectl --namespace $NAMESPACE get pods"
    elif $made; then
        say "Deleting the cluster"
        k3d cluster delete "$CLUSTER" || true
    elif $applied; then
        say "Deleting the resources that this script created"
        # A namespace that still has pods is deleted late, because of their long grace period.
        of_coterie delete statefulset coterie --cascade=foreground --ignore-not-found --timeout="${GONE_WITHIN}s" || true
        applied_here | kubectl delete --ignore-not-found --timeout="${GONE_WITHIN}s" -f - || true
        if $had_namespace; then
            echo "The volumes were kept. To list them: kubectl --namespace $NAMESPACE get persistentvolumeclaims"
        fi
    fi
    if $keep && $applied; then
        say "To trace a write, run these commands and search the service coterie-0 at http://localhost:16686"
        echo "kubectl --namespace $NAMESPACE exec coterie-0 -- coterie set greeting hello"
        echo "kubectl --namespace $NAMESPACE port-forward service/jaeger 16686"
    fi
    rm -rf "$scratch"
    # What failed before the harness ran says nothing about a promise.
    if ! $ran && [ "$code" != 0 ] && [ "$code" -lt 128 ]; then
        code=2
    fi
    exit "$code"
}
trap cleanup EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# An earlier run's is not taken for this one's.
rm -f "$REPORT" "$HISTORY"

say "Building the harness"
# Wherever else builds may go, this one is run from here.
cargo build --release --locked --package coterie-chaos --target-dir target

if [ -n "$k3d_cluster" ]; then
    say "Building the image"
    # With attestations an image is a list, of which k3d would bring over only a part, and say nothing.
    BUILDX_NO_DEFAULT_ATTESTATIONS=1 docker build --tag "$IMAGE" .
fi
if ! $existing; then
    say "Creating the cluster"
    # Another run may have made it since, and this one would take it away.
    if k3d cluster list "$CLUSTER" >/dev/null 2>&1; then
        echo "Another run has created the cluster $CLUSTER in the meantime." >&2
        exit 2
    fi
    made=true
    export KUBECONFIG=$scratch/kubeconfig
    # Nobody calls from outside: without its ingress, k3s has less to fetch and to start beside the pods.
    # On a disk that is nearly full, machines would delete the image while no pod of theirs uses it, and evict pods.
    k3d cluster create "$CLUSTER" --image "$K3S_IMAGE" --agents 2 --wait --timeout "${CLUSTER_WITHIN}s" \
        --k3s-arg "--disable=traefik@server:0" \
        --k3s-arg "--kubelet-arg=image-gc-high-threshold=100@server:*" \
        --k3s-arg "--kubelet-arg=image-gc-high-threshold=100@agent:*" \
        --k3s-arg "--kubelet-arg=eviction-hard=imagefs.available<1%,nodefs.available<1%@server:*" \
        --k3s-arg "--kubelet-arg=eviction-hard=imagefs.available<1%,nodefs.available<1%@agent:*" \
        --kubeconfig-update-default=false --kubeconfig-switch-context=false
    k3d kubeconfig get "$CLUSTER" >"$KUBECONFIG"
fi
if [ -n "$k3d_cluster" ]; then
    say "Importing the image"
    # A direct import sometimes fails or hangs, and either mode can report success without importing.
    for mode in direct direct tools-node; do
        within "$IMPORT_WITHIN" k3d image import --mode "$mode" --cluster "$k3d_cluster" "$IMAGE" &&
            every_node_has_image && break
        [ "$mode" = direct ] || { echo "Could not import $IMAGE into every node." >&2; exit 2; }
    done
fi
if $made; then
    # k3d waits until they have registered, but not until pods can run there.
    kubectl wait --for=condition=Ready nodes --all --timeout="${SYSTEM_WITHIN}s"
    # Names and volumes: k3d waits for neither. Until they exist, kubectl does not wait, but fails.
    limit=$((SECONDS + SYSTEM_WITHIN))
    until kubectl --namespace kube-system wait --for=condition=Available --timeout=30s \
        deployment/coredns deployment/local-path-provisioner 2>/dev/null; do
        if [ "$SECONDS" -ge "$limit" ]; then
            echo "The cluster's system pods are not ready:" >&2
            kubectl --namespace kube-system get pods >&2
            exit 2
        fi
        sleep 2
    done
    # Each machine fetches an image to make its first volume: that is not the time that Coterie takes.
    helper=$(kubectl --namespace kube-system get configmap local-path-config --output 'jsonpath={.data.helperPod\.yaml}' |
        sed -n 's/^ *image: *//p' | tr -d '"') || true
    for machine in server-0 agent-0 agent-1; do
        within "$IMPORT_WITHIN" docker exec "k3d-$CLUSTER-$machine" crictl pull "$helper" ||
            echo "Warning: $machine could not pull the volume provisioner's helper image. The pods may start late."
    done
    # The image's tag need not name a version.
    need_server
fi

say "Deploying Coterie"
if $is_there; then
    echo "Coterie is already deployed. The test uses that deployment and leaves it running."
    of_coterie rollout status statefulset/coterie --timeout="${PODS_WITHIN}s"
else
    found=$(kubectl get namespace "$NAMESPACE" --ignore-not-found --output name) || exit 2
    [ -z "$found" ] || had_namespace=true
    printf '%s\n' "$manifests" | sed "s|image: $IMAGE\$|image: ${image:-$IMAGE}|" >"$scratch/manifests.yaml"
    applied=true began=$(date +%s)
    env NAMESPACE="$NAMESPACE" FULLNAME=coterie INIT_SECONDS="$PODS_WITHIN" k8s/install.sh "$scratch/manifests.yaml"
    of_coterie rollout status statefulset/coterie --timeout="${PODS_WITHIN}s"
    took=$(($(date +%s) - began))
    echo "All pods were ready $took s after \`kubectl apply\`."
    if [ "$took" -gt "$READY_WITHIN" ]; then
        events
        if $made && [ -z "$image" ]; then
            late=true
        else
            echo "That exceeds $READY_WITHIN s, but it may include the time to pull the image."
        fi
    fi
fi

say "Running the scenario"
# The harness's own command would strike whichever cluster kubectl knows when it is typed.
again="chaos/k3d.sh --scenario $(printf %q "$scenario")${image:+ --image $image}"
if $existing; then again="$again --existing"; fi
ran=true status=0
target/release/coterie-chaos run "$scenario" --namespace "$NAMESPACE" --repeat-with "$again --" \
    --report "$REPORT" --history "$HISTORY" ${1+"$@"} || status=$?
if [ -e "$REPORT" ]; then
    say "Report: $PWD/$REPORT"
fi
if $late; then
    say "Too slow: the pods took $took s to become ready; the limit is $READY_WITHIN s"
    [ "$status" != 0 ] || status=$TOO_SLOW
fi
exit "$status"
