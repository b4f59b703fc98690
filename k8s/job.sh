#!/usr/bin/env bash
# Runs a coterie command in a Job that has the backup volume at /backups. It waits for the Job,
# prints its log, and exits with 1 if it failed. The Job is a copy of the backup CronJob.
#
#   k8s/job.sh                                    takes a backup now
#   k8s/job.sh list                               lists the backups on the volume and in the bucket
#   k8s/job.sh fetch NAME [FLAG]...               downloads a backup from the bucket, and verifies it
#   k8s/job.sh backup /backups --verify
#   k8s/job.sh --mount data-coterie-0 salvage /mnt/data-coterie-0/node --to /backups/rescue
#
# --mount CLAIM mounts another volume claim read-only at /mnt/CLAIM, and can be repeated.
# NAMESPACE and FULLNAME select another namespace and StatefulSet than coterie.
set -euo pipefail

namespace=${NAMESPACE:-coterie}
name=${FULLNAME:-coterie}
pod=/spec/template/spec

kube() {
    kubectl -n "$namespace" "$@"
}

# edit PATH VALUE queues a change to a field of the Job. VALUE is JSON.
edit() {
    edits+=", {\"op\": \"add\", \"path\": \"$1\", \"value\": $2}"
}

# json_list STRING...
json_list() {
    printf '[%s]' "$(printf '%s\n' "$@" | sed -e 's/["\\]/\\&/g' -e 's/.*/"&"/' | paste -sd, -)"
}

# copy_first CONTAINER ARGUMENT... runs `rclone copy` before the command, and before earlier copies.
copy_first() {
    edits+=", {\"op\": \"copy\", \"from\": \"$pod/containers/1\", \"path\": \"$pod/initContainers/0\"}"
    edit "$pod/initContainers/0/name" "\"$1\""
    edit "$pod/initContainers/0/args" "$(json_list copy "${@:2}")"
    containers="$1 $containers"
}

claims=""
while [ "${1:-}" = --mount ]; do
    claims+=" ${2:?--mount needs the name of a volume claim}"
    shift 2
done
if [[ ${1:-} = -* || (-n $claims && $# = 0) || (${1:-} = fetch && ! ${2:-} =~ ^[[:alnum:]][^/]*$) ]]; then
    echo "usage: $0 [list | fetch NAME [FLAG]... | [--mount CLAIM]... COMMAND [ARGUMENT]...]" >&2
    exit 2
fi

job=coterie-${1:-backup}-$(date -u +%Y%m%d-%H%M%S)-$RANDOM
manifest=$(kube create job "$job" --from="cronjob/$name-backup" --dry-run=client -o yaml)
edits="" containers=backup
if [[ $manifest != *copy-manifests* ]]; then
    case ${1:-} in
        list) set -- backup /backups --list "${@:2}" ;;
        fetch)
            echo "cannot fetch $2: cronjob/$name-backup has no bucket" >&2
            exit 1
            ;;
    esac
elif [ $# = 0 ]; then
    containers="backup copy-data copy-manifests verify"
else
    # A command uploads nothing. rclone's container stays in second place while copy_first needs it.
    edit "$pod/containers" "[]"
    for _ in backup copy-data; do
        edits+=", {\"op\": \"move\", \"from\": \"$pod/initContainers/0\", \"path\": \"$pod/containers/-\"}"
    done
    edit "$pod/initContainers" "[]"
    case $1 in
        list)
            edit "$pod/volumes/-" '{"name": "catalog", "emptyDir": {}}'
            for index in 0 1; do
                edit "$pod/containers/$index/volumeMounts/-" '{"name": "catalog", "mountPath": "/catalog"}'
            done
            copy_first list-bucket "\$(REMOTE)" /catalog --include='/*/manifest.json' --ignore-existing
            copy_first list-volume /backups /catalog --filter='- /lost+found/**' \
                --filter='+ /*/{manifest,checkpoint}.json' --filter='- **'
            set -- backup /catalog --list "${@:2}"
            ;;
        fetch)
            edit "$pod/containers/1/volumeMounts/0/readOnly" false
            # A repeated download replaces damaged files, and leaves no temporary ones.
            copy_first download "\$(REMOTE)/$2" "/backups/$2" --checksum --inplace
            set -- backup "/backups/$2" --verify "${@:3}"
            ;;
    esac
    edits+=", {\"op\": \"remove\", \"path\": \"$pod/containers/1\"}"
fi
if [ $# -gt 0 ]; then
    edit "$pod/containers/0/args" "$(json_list "$@")"
    # A refusal would be the same on every attempt.
    edit /spec/backoffLimit 0
    edit /spec/podFailurePolicy null
    # The CronJob would count a Job that it owns as a backup, which silences CoterieBackupMissed.
    edit /metadata/ownerReferences "[]"
    # A claim cannot be deleted while a finished pod still mounts it.
    edit /spec/ttlSecondsAfterFinished "$([ -n "$claims" ] && echo 60 || echo 86400)"
fi
for claim in $claims; do
    edit "$pod/volumes/-" \
        "{\"name\": \"$claim\", \"persistentVolumeClaim\": {\"claimName\": \"$claim\", \"readOnly\": true}}"
    edit "$pod/containers/0/volumeMounts/-" \
        "{\"name\": \"$claim\", \"mountPath\": \"/mnt/$claim\", \"readOnly\": true}"
done
if [ "${1:-}" = restore ]; then
    # The backup token cannot write.
    manifest=${manifest//$name-token-backup/$name-token-kubectl}
fi
if [ -n "$edits" ]; then
    manifest=$(kubectl patch --local -f - -o yaml --type json -p "[${edits#,}]" <<<"$manifest")
fi
kube create -f - <<<"$manifest" >&2
echo "Waiting. If its pod does not start, see: kubectl -n $namespace describe pod -l job-name=$job" >&2

# `kubectl wait` takes one condition, so it would sit out its timeout on a failed Job.
conditions="" failures=0
until [[ $conditions =~ (^| )(Complete|Failed)( |$) ]]; do
    sleep "${POLL_SECONDS:-2}"
    if conditions=$(kube get job "$job" -o 'jsonpath={.status.conditions[?(@.status=="True")].type}'); then
        failures=0
    elif ((++failures >= 30)); then
        echo "cannot read job/$job; it may still be running" >&2
        exit 1
    fi
done
result=${BASH_REMATCH[2]}
for container in $containers; do
    # The containers after a failed one never start, and have no log.
    kube logs -l "job-name=$job" -c "$container" --tail=-1 --ignore-errors |
        sed '/^error: container .* is waiting to start/d' || true
done
if [ "$result" = Failed ]; then
    echo "job/$job failed; see: kubectl -n $namespace describe job $job" >&2
    exit 1
fi
if [ -n "$claims" ]; then
    kube delete job "$job" --cascade=foreground >&2 || true
fi
