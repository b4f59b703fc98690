#!/usr/bin/env bash
# Runs a coterie command in a Job that has the backup volume at /backups. It waits for the Job,
# prints its log, and exits with 1 if it failed. The Job is a copy of the backup component's CronJob.
#
#   k8s/job.sh                                    takes a backup now
#   k8s/job.sh restore /backups --addr=coterie:7400
#   k8s/job.sh --mount data-coterie-0 salvage /mnt/data-coterie-0/node --to /backups/rescue
#
# --mount CLAIM mounts another volume claim read-only at /mnt/CLAIM, and can be repeated.
# NAMESPACE selects another namespace than coterie.
set -euo pipefail

namespace=${NAMESPACE:-coterie}

kube() {
    kubectl -n "$namespace" "$@"
}

# edit PATH VALUE sets a field of the manifest. VALUE is JSON.
edit() {
    manifest=$(kubectl patch --local -f - -o yaml --type json \
        -p "[{\"op\": \"add\", \"path\": \"$1\", \"value\": $2}]" <<<"$manifest")
}

claims=""
while [ "${1:-}" = --mount ]; do
    claims+=" ${2:?--mount needs the name of a volume claim}"
    shift 2
done
if [[ ${1:-} = -* || (-n $claims && $# = 0) ]]; then
    echo "usage: $0 [[--mount CLAIM]... COMMAND [ARGUMENT]...]" >&2
    exit 2
fi

job=coterie-${1:-backup}-$(date -u +%Y%m%d-%H%M%S)-$RANDOM
manifest=$(kube create job "$job" --from=cronjob/coterie-backup --dry-run=client -o yaml)
pod=/spec/template/spec
if [ $# -gt 0 ]; then
    arguments=$(printf '%s\n' "$@" | sed -e 's/["\\]/\\&/g' -e 's/.*/"&"/' | paste -sd, -)
    edit "$pod/containers/0/args" "[$arguments]"
    # A refusal would be the same on every attempt.
    edit /spec/backoffLimit 0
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
    manifest=${manifest//coterie-token-backup/coterie-token-kubectl}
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
kube logs -l "job-name=$job" --tail=-1 || true
if [ "$result" = Failed ]; then
    echo "job/$job failed; see: kubectl -n $namespace describe job $job" >&2
    exit 1
fi
