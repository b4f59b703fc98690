{{- /* Refuses what the schema cannot: values that contradict each other, or the running cluster. */}}
{{- $name := include "coterie.fullname" . }}
{{- $replicas := int .Values.replicas }}
{{- $mode := include "coterie.securityMode" . }}
{{- $bootstrap := include "coterie.bootstrap" . | fromYaml }}
{{- $factor := get $bootstrap "replication.replicas" | int }}
{{- $expect := get $bootstrap "bootstrap.expect" | int }}

{{- /* The data on the volumes. */}}
{{- $state := include "coterie.state" . | fromYaml }}
{{- if $state }}
  {{- range $key := keys $bootstrap | sortAlpha | reverse }}
    {{- if ne (get $state $key) (get $bootstrap $key) }}
      {{- $hint := ternary " Change the replication factor with `coterie apply --replicas`." "" (eq $key "replication.replicas") }}
      {{- fail (printf "config.%s must stay %s, because the volumes data-%s-* were bootstrapped with it.%s" $key (get $state $key) $name $hint) }}
    {{- end }}
  {{- end }}
  {{- with include "coterie.shrinks" . }}
    {{- if $.Release.IsInstall }}
      {{- fail (printf "The volumes data-%s-* hold a cluster of %s nodes. Install with replicas=%s, and then scale down." $name . .) }}
    {{- else if ne $state.securityMode $mode }}
      {{- fail "Lower replicas and change security.mode in separate upgrades." }}
    {{- end }}
  {{- end }}
  {{- if and (eq $state.securityMode "enforced") (eq $mode "off") }}
    {{- fail "security.mode is off, but was enforced for this data. To turn security off, go through permissive." }}
  {{- end }}
{{- end }}

{{- /* The values alone. */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" $name) }}
  {{- fail (printf "Choose another release name: %s must start with a letter, and have at most 40 characters and no dot." $name) }}
{{- end }}
{{- if lt $replicas $factor }}
  {{- fail (printf "replicas is %d, but the replication factor needs %d pods. For a smaller new cluster, also set config.replication.replicas=%d." $replicas $factor $replicas) }}
{{- end }}
{{- if or (lt $expect $factor) (and (not $state) (gt $expect $replicas)) }}
  {{- fail (printf "config.bootstrap.expect must be between the replication factor (%d) and replicas (%d)." $factor $replicas) }}
{{- end }}
{{- $request := dig "resources" "requests" "memory" "" .Values.AsMap }}
{{- $limit := dig "resources" "limits" "memory" "" .Values.AsMap }}
{{- if and $limit (gt (include "coterie.bytes" $request | int64) (include "coterie.bytes" $limit | int64)) }}
  {{- fail (printf "resources.requests.memory (%s) exceeds resources.limits.memory (%s), so no pod could start. Set both." $request $limit) }}
{{- end }}
{{- $budget := dig "config" "memory" "budget" "auto" .Values.AsMap | toJson | trimAll "\"" }}
{{- if and $limit (ge (include "coterie.bytes" $budget | int64) (include "coterie.bytes" $limit | int64)) }}
  {{- fail (printf "config.memory.budget (%s) must be below resources.limits.memory (%s), or the pods run out of memory." $budget $limit) }}
{{- end }}
{{- with .Values.service }}
  {{- if and (ne .type "ClusterIP") (ne $mode "enforced") (not .allowUnauthenticated) }}
    {{- fail (printf "A %s Service gives everyone who can reach it full access while security.mode is %s. Secure the cluster first, or accept that with --set service.allowUnauthenticated=true." .type $mode) }}
  {{- end }}
{{- end }}
{{- with .Values.security }}
  {{- if and (or .users .hosts) (eq $mode "off") }}
    {{- fail "security.users and security.hosts have no effect while security.mode is off." }}
  {{- end }}
  {{- if and (or .users .hosts) .existingSecrets }}
    {{- fail "security.users and security.hosts have no effect with security.existingSecrets. Use `coterie security` and k8s/secrets.sh." }}
  {{- end }}
  {{- range $user, $_ := .users }}
    {{- if or (has $user (list "kubectl" "prometheus" "backup")) (not (regexMatch "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$" $user)) }}
      {{- fail (printf "Rename security.users.%s: use lowercase letters, digits and hyphens. The chart reserves kubectl, prometheus and backup." $user) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range .Values.extraEnv }}
  {{- if regexMatch "^COTERIE__(LISTEN__|BOOTSTRAP__|CLUSTER__|REPLICATION__|SECURITY__MODE)" .name }}
    {{- fail (printf "extraEnv must not set %s, because upgrades and restores rely on the chart's value." .name) }}
  {{- else if eq .name "COTERIE_GRACE_SECONDS" }}
    {{- fail "extraEnv must not set COTERIE_GRACE_SECONDS. Set terminationGracePeriodSeconds." }}
  {{- end }}
{{- end }}
{{- range keys (.Values.podLabels | default dict) (dig "jobs" "podLabels" dict .Values.AsMap) }}
  {{- if regexMatch "^(app.kubernetes.io/(name|component|instance)|coterie-client)$" . }}
    {{- fail (printf "podLabels must not set %s, because Services and NetworkPolicies select pods by it." .) }}
  {{- end }}
{{- end }}

{{- /* The running pods. They outlive the StatefulSet while the volumes are enlarged. */}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- with dig "metadata" "annotations" "coterie/storage" "" $live }}
  {{- if ne . (include "coterie.storage" $) }}
    {{- fail (printf "A StatefulSet's storage is immutable, and this one has %s. See \"Enlarge the volumes\" in docs/kubernetes.md." .) }}
  {{- end }}
{{- end }}
{{- $hosts := include "coterie.hosts" . | fromJsonArray }}
{{- if and (eq (include "coterie.antiAffinity" .) "required") (ne (len $hosts) (len (uniq $hosts))) }}
  {{- fail (printf "antiAffinity is required, but the pods share hosts (%s), so the rollout could leave one Pending. First move them apart: see \"Hosts\" in docs/kubernetes.md." (join ", " $hosts)) }}
{{- end }}
{{- $checksum := include "coterie.nodeChecksum" . }}
{{- $restarts := ne $checksum (dig "spec" "template" "metadata" "annotations" "coterie/checksum" "" $live) }}
{{- $unready := list }}
{{- range until $replicas }}
  {{- $podName := printf "%s-%d" $name . }}
  {{- $pod := lookup "v1" "Pod" $.Release.Namespace $podName }}
  {{- $annotations := dig "metadata" "annotations" dict $pod }}
  {{- $modes := list (get $annotations "coterie/security-mode") $mode }}
  {{- if and (has "off" $modes) (has "enforced" $modes) }}
    {{- fail (printf "%s runs with security.mode %s, and could not talk to a pod with %s. First set permissive, and wait for that rollout." $podName (first $modes) $mode) }}
  {{- end }}
  {{- $ready := false }}
  {{- range dig "status" "conditions" list $pod }}
    {{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}
      {{- $ready = true }}
    {{- end }}
  {{- end }}
  {{- /* A rollout starts at the highest ordinal, and ignores unready pods below the one it restarts. */}}
  {{- if not $ready }}
    {{- $unready = append $unready $podName }}
  {{- else if and $unready $restarts (ne $checksum (get $annotations "coterie/checksum")) (not $.Values.allowUnreadyRollout) }}
    {{- fail (printf "This upgrade would restart %s while %s is unready, so some keys could lose their quorum. Wait, or accept that with --set allowUnreadyRollout=true." $podName (first $unready)) }}
  {{- end }}
{{- end }}
