#!/usr/bin/env bash
# Restores a backup or a salvage into a new cluster. See docs/kubernetes-backup.md.
#
# Each step checks that the earlier ones succeeded, and can be repeated. No step deletes a backup.
#
# The nodes read the optional ConfigMap FULLNAME-restore into their environment. While it has data, they
# listen on ports that no application knows, whether or not NetworkPolicies are enforced. Its annotations are:
#   old       the UIDs of the data claims that existed at `close`
#   salvage   the name of this restore's salvage
#   salvaged  the UIDs of the claims that the salvage read
set -euo pipefail

namespace=${NAMESPACE:-coterie}
name=${FULLNAME:-coterie}
fence=$name-restore
port=7410
job=$(dirname "$0")/job.sh
init=$(dirname "$0")/init.sh

usage() {
    cat >&2 <<EOF
usage: $0 STEP
  close                                               stop the nodes, and lock out applications
  salvage [CLAIM]... [--accept-loss]                  make a backup from the old data volumes
  load [NAME] [--discard-volumes] [--skip-oversized]  replace the volumes, restore, and open
       [--allow-torn] [--accept-loss]
  open                                                admit applications to whatever the nodes hold
NAMESPACE and FULLNAME select another namespace and StatefulSet than coterie.
EOF
    exit 2
}

fail() {
    echo "restore.sh: $*" >&2
    exit 1
}

kube() {
    kubectl -n "$namespace" "$@"
}

# field OBJECT JSONPATH prints nothing if the object is absent. Assign the result to a variable, so that
# an API error stops the script.
field() {
    kube get "$1" --ignore-not-found -o "jsonpath=$2"
}

# Prints CLAIM=UID for each data claim.
data_claims() {
    field pvc '{range .items[*]}{.metadata.name}={.metadata.uid}{"\n"}{end}' |
        sed -n "/^data-$name-[0-9][0-9]*=/p"
}

# Fails if the nodes would ignore the ConfigMap.
check_nodes() {
    local container='.spec.template.spec.containers[0]' names found
    # The manifests take this one variable from the ConfigMap, so it counts only if it has a literal value.
    names="{$container.env[?(@.name!='COTERIE__LISTEN__REDIS_CLUSTER')].name} {$container.env[?(@.value)].name}"
    found=$(field "statefulset/$name" "$names {$container.envFrom[*].configMapRef.name}")
    [[ -z $found || ($found = *" $fence" && ! $found =~ COTERIE__LISTEN__(CLIENT|REDIS)) ]] ||
        fail "cannot lock out applications: apply the current manifests. statefulset/$name must have" \
            "$fence last in envFrom, and no value for COTERIE__LISTEN__CLIENT or COTERIE__LISTEN__REDIS* in env"
}

# Fails unless applications are locked out. Sets old, salvage and salvaged.
read_state() {
    local state closed installed at=.metadata.annotations
    state=$(field "configmap/$fence" "{.data.COTERIE_ADDR}|{$at.old}|{$at.salvage}|{$at.salvaged}")
    [ -n "$state" ] || fail "no restore is in progress in the namespace $namespace; '$0 close' starts one"
    IFS='|' read -r closed old salvage salvaged <<<"$state"
    [ -n "$closed" ] || fail "the cluster was being reopened; finish that with '$0 open'"
    for object in "statefulset/$name" "cronjob/$name-backup"; do
        installed=$(field "$object" '{.metadata.name}')
        [ -n "$installed" ] || fail "there is no $object: install Coterie with backups first"
    done
    check_nodes
}

# scale REPLICAS SAVED also sets the annotation from which start_nodes takes the size. SAVED is JSON.
scale() {
    local index
    kube patch "statefulset/$name" --field-manager=coterie-restore --type merge \
        -p "{\"metadata\": {\"annotations\": {\"coterie-replicas\": $2}}, \"spec\": {\"replicas\": $1}}"
    # Give up ownership of the field, or a server-side apply, as in Helm 4, could not change it again.
    # The controller's status updates reorder the list, so an attempt can fail.
    for _ in {1..10}; do
        index=$(field "statefulset/$name" '{range .metadata.managedFields[*]}{.manager}{"\n"}{end}' |
            awk '$0 == "coterie-restore" { print NR - 1 }')
        [ -z "$index" ] || kube patch "statefulset/$name" --type json -p "[
            {\"op\": \"test\", \"path\": \"/metadata/managedFields/$index/manager\", \"value\": \"coterie-restore\"},
            {\"op\": \"remove\", \"path\": \"/metadata/managedFields/$index\"}]" >/dev/null 2>&1 || continue
        return
    done
    echo "warning: the next 'helm upgrade' that changes replicas may need --force-conflicts" >&2
}

stop_nodes() {
    local replicas pods
    replicas=$(field "statefulset/$name" '{.spec.replicas}')
    [ "${replicas:-0}" = 0 ] || scale 0 "\"$replicas\""
    pods=$(kube get pods -o name | sed -n "/^pod\/$name-[0-9][0-9]*$/p")
    # With its own grace period, a pod could wait an hour for another's rebuild.
    # shellcheck disable=SC2086 # one word a pod
    [ -z "$pods" ] || kube delete $pods --ignore-not-found --grace-period=30 --timeout=3m ||
        fail "a pod has not stopped. If its host is gone, delete it with --force. Then repeat this step"
}

start_nodes() {
    local replicas
    replicas=$(field "statefulset/$name" '{.metadata.annotations.coterie-replicas}')
    [ -n "$replicas" ] || fail "the size of statefulset/$name is unknown: install it or scale it up, and repeat this step"
    scale "$replicas" null
}

wait_for_nodes() {
    kube rollout status "statefulset/$name" --timeout=15m ||
        fail "the pods are not ready; see their logs. If their volumes are empty, restore a backup, or run $init"
}

# allow POLICY Ingress|Egress RULES adds a policy for the pods that POLICY isolates, if it exists.
allow() {
    local selector
    selector=$(field "networkpolicy/$1" '{.spec.podSelector}')
    [ -z "$selector" ] || kube apply -f - <<EOF
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: $1-restore}
spec: {podSelector: $selector, policyTypes: [$2], $3}
EOF
}

# Lets the restore's Job reach the nodes' temporary port.
admit_job() {
    local family ports="ports: [{port: $port, protocol: TCP}]" app="podSelector: {matchLabels: {app.kubernetes.io/name"
    allow "$name" Ingress "ingress: [{from: [{$app: coterie-backup}}}], $ports}]"
    allow "$name-backup" Egress "egress: [{to: [{$app: coterie}}}], $ports}]"
    family=$(field "service/$name-gossip" '{.spec.ipFamilies[0]}')
    [ "$family" != IPv6 ] ||
        kube patch "configmap/$fence" --type merge -p "{\"data\": {\"COTERIE__LISTEN__CLIENT\": \"[::]:$port\"}}"
}

# Sets backup to this restore's salvage or the newest backup, unless the choice is in doubt.
choose_backup() {
    local list rows
    list=$("$job" list) || fail "$list"$'\n'"cannot list the backups, so nothing was deleted." \
        "A backup on the volume needs no list: $0 load ${salvage:-NAME}"
    echo "$list"
    rows=$(awk 'started && NF && $2 != "unfinished"; $1 == "NAME" { started = 1 }' <<<"$list")
    [ -n "$rows" ] || fail "there is no finished backup, so nothing was deleted"
    # The newest may be of an empty cluster that replaced the lost one.
    awk '$2 != "finished" || $6 != "same" { exit 1 }' <<<"$rows" ||
        fail "some backups are unreadable or from another cluster, so nothing was deleted. Choose one: $0 load NAME"
    backup=${salvage:-$(awk '{ last = $1 } END { print last }' <<<"$rows")}
}

step_close() {
    local found claims
    check_nodes
    found=$(field serviceaccount/default '{.metadata.name}')
    [ -n "$found" ] || kubectl create namespace "$namespace" --save-config
    found=$(field "configmap/$fence" '{.data.COTERIE_ADDR}')
    if [ -z "$found" ]; then
        claims=$(data_claims | cut -d= -f2 | paste -sd, -)
        # After an interrupted `open`, the volumes may have writes that the recorded salvage lacks.
        kube delete "configmap/$fence" --ignore-not-found
        kube create -f - <<EOF
apiVersion: v1
kind: ConfigMap
metadata:
  name: $fence
  annotations: {old: "$claims"}
data:
  COTERIE__LISTEN__CLIENT: 0.0.0.0:$port
  COTERIE__LISTEN__REDIS: 127.0.0.1:$((port + 1))
  LOCKED_REDIS_CLUSTER: 127.0.0.1:$((port + 2))
  COTERIE_ADDR: 127.0.0.1:$port
EOF
    fi
    stop_nodes
    found=$(field "statefulset/$name" '{.metadata.name}')
    if [ -n "$found" ]; then
        echo "Applications are locked out until '$0 load' succeeds."
    else
        echo "Nothing was stopped, because the namespace $namespace has no statefulset/$name. One that you" \
            "install now starts locked. If you meant another cluster, set NAMESPACE and FULLNAME."
    fi
}

step_salvage() {
    local named="" accept="" claims uids="" is_new=false mounts=() directories=()
    read_state
    claims=$(data_claims)
    for argument; do
        case $argument in
            --accept-loss) accept=$argument ;;
            -*) usage ;;
            *) named+=" $(grep "^$argument=" <<<"$claims")" || fail "$argument is not a data claim of $name" ;;
        esac
    done
    for claim in ${named:-$claims}; do
        # A claim that was created after `close` belongs to the new, empty cluster.
        [[ -n $named || $old = *"${claim#*=}"* ]] || continue
        [[ $salvaged = *"${claim#*=}"* ]] || is_new=true
        uids+=${claim#*=},
        mounts+=(--mount "${claim%=*}")
        directories+=("/mnt/${claim%=*}/node")
    done
    if [ -z "$uids" ]; then
        echo "There is no old data volume to salvage."
        return
    fi
    # After an interrupted `load`, a second salvage would have fewer volumes to read.
    if $is_new || ! "$job" backup "/backups/$salvage" --verify --accept-loss; then
        stop_nodes
        salvage=salvage-$(date -u +%Y%m%dT%H%M%SZ)
        "$job" "${mounts[@]}" salvage "${directories[@]}" --to "/backups/$salvage" ${accept:+"$accept"}
        kube annotate "configmap/$fence" --overwrite "salvage=$salvage" "salvaged=$uids"
    fi
    echo "The volumes are salvaged into $salvage."
}

step_load() {
    local backup="" discard=false skip="" claims report doomed="" unsaved="" accepted=()
    for argument; do
        case $argument in
            --discard-volumes) discard=true ;;
            --skip-oversized) skip=$argument ;;
            --allow-torn | --accept-loss) accepted+=("$argument") ;;
            *)
                [[ -z $backup && $argument =~ ^[[:alnum:]][^/]*$ ]] || usage
                backup=$argument
                ;;
        esac
    done
    read_state
    [ -n "$backup" ] || choose_backup
    claims=$(data_claims)
    for claim in $claims; do
        if $discard || [[ $backup = "$salvage" && $salvaged = *"${claim#*=}"* ]]; then
            doomed+=" ${claim%=*}"
        elif [[ $old = *"${claim#*=}"* ]]; then
            unsaved+=" ${claim%=*}"
        fi
    done
    [ -z "$unsaved" ] || fail "nothing was deleted, because these volumes may have writes that $backup" \
        "lacks:$unsaved. Run '$0 salvage', or add --discard-volumes"
    if report=$("$job" backup "/backups/$backup" --verify ${accepted[@]+"${accepted[@]}"} 2>&1); then
        echo "$report"
    else
        echo "The volume has no usable copy of $backup; trying the bucket."
        "$job" fetch "$backup" ${accepted[@]+"${accepted[@]}"} ||
            fail "$report"$'\n'"cannot verify $backup, so nothing was deleted"
    fi

    admit_job
    stop_nodes
    [ -z "$doomed" ] || echo "Deleting the old volumes. The pod of a failed salvage holds them for a minute."
    # shellcheck disable=SC2086 # one word a claim
    [ -z "$doomed" ] || kube delete pvc $doomed --timeout=5m
    start_nodes
    "$init" || fail "cannot create the new cluster, which needs at least bootstrap.expect replicas. Repeat this step"
    wait_for_nodes
    kube exec "$name-0" -- coterie status --pinned --exit-when-healthy --timeout 15m
    # The nodes advertise their usual port, so the client must not discover them.
    "$job" restore "/backups/$backup" --pinned "--addr=$name-0.$name-gossip.$namespace.svc:$port" \
        ${skip:+"$skip"} ${accepted[@]+"${accepted[@]}"} ||
        fail "applications are still locked out. If the log shows that the restore has finished, check what" \
            "it left out, and run '$0 open'. Otherwise repeat this step; --discard-volumes starts from empty volumes"
    step_open
    echo "Restored $backup. Restart the applications' pods."
    echo "The ring is new: repeat any 'coterie apply' that changed the replication factor, weights or zones."
}

step_open() {
    local found
    found=$(field "configmap/$fence" '{.metadata.name}')
    [ -n "$found" ] || fail "no restore is in progress in the namespace $namespace"
    kube patch "configmap/$fence" --type merge -p '{"data": null}'
    stop_nodes
    start_nodes
    kube delete --ignore-not-found "networkpolicy/$name-restore" "networkpolicy/$name-backup-restore" "configmap/$fence"
    wait_for_nodes
}

case ${1:-}:$# in
    close:1) step_close ;;
    salvage:*) step_salvage "${@:2}" ;;
    load:*) step_load "${@:2}" ;;
    open:1) step_open ;;
    *) usage ;;
esac
