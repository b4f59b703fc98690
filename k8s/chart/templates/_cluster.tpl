{{/*
The values whose default depends on the cluster that is already there. Neither default is in values.yaml,
where a template could not tell it from the user's choice.
*/}}

{{/* Not empty if `lookup` works. Only without a cluster is the lookup of a whole list empty. */}}
{{- define "coterie.seesCluster" -}}
{{ if lookup "v1" "Secret" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{/* Not empty if the release has no StatefulSet and no data. */}}
{{- define "coterie.isNew" -}}
{{- $name := include "coterie.fullname" . }}
{{- $found := or (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) (include "coterie.state" . | fromYaml) }}
{{- range until (int .Values.replicas) }}
  {{- $found = or $found (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .)) }}
{{- end }}
{{- if not $found }}true{{ end }}
{{- end }}

{{/* Not empty if the chart creates the cluster. `helm template` and Argo CD report every rendering as an install. */}}
{{- define "coterie.isFirstInstall" -}}
{{ if and .Release.IsInstall (include "coterie.seesCluster" .) (include "coterie.isNew" .) }}true{{ end }}
{{- end }}

{{/* off, permissive or enforced. The root context keeps the result, so that all objects get the same one. */}}
{{- define "coterie.securityMode" -}}
{{- if not .securityMode }}{{ $_ := set . "securityMode" (include "coterie.chooseSecurityMode" .) }}{{ end }}
{{- .securityMode }}
{{- end }}

{{- define "coterie.chooseSecurityMode" -}}
{{- $name := include "coterie.fullname" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $running := dig "spec" "template" "metadata" "annotations" "coterie/security-mode" "" $live }}
{{- /* YAML reads a bare `off` as false. */}}
{{- $chosen := toString .Values.security.mode | replace "false" "off" }}
{{- with coalesce $chosen $running (include "coterie.state" . | fromYaml).securityMode }}
  {{- . }}
{{- else }}
  {{- if not (include "coterie.seesCluster" .) }}
    {{- fail "Set security.mode, because the chart cannot look at the cluster, as under `helm template` or Argo CD. For a new cluster, set enforced, with security.existingSecrets. For a running one, set its current mode, which is off if you never set one before 0.2.0." }}
  {{- else if not (include "coterie.isNew" .) }}
    {{- fail (printf "Set security.mode to the mode that the volumes data-%s-* last ran with, because the ConfigMap %s-state does not record it." $name $name) }}
  {{- end }}
  {{- "enforced" }}
{{- end }}
{{- end }}

{{/* The host of each pod that has one, as a JSON list. */}}
{{- define "coterie.hosts" -}}
{{- $hosts := list }}
{{- range until (int .Values.replicas) }}
  {{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" (include "coterie.fullname" $) .) }}
  {{- $hosts = append $hosts (dig "spec" "nodeName" "" $pod) }}
{{- end }}
{{- compact $hosts | toJson }}
{{- end }}

{{/* required or preferred. An existing cluster changes to required only if each pod already has a host of its own. */}}
{{- define "coterie.antiAffinity" -}}
{{- if not .antiAffinity }}
  {{- $recorded := (include "coterie.state" . | fromYaml).antiAffinity | default "preferred" }}
  {{- $apart := include "coterie.hosts" . | fromJsonArray | uniq | len | eq (int .Values.replicas) }}
  {{- $default := ternary "required" $recorded (or $apart (eq (include "coterie.isNew" .) "true")) }}
  {{- $_ := set . "antiAffinity" (.Values.antiAffinity | default $default) }}
{{- end }}
{{- .antiAffinity }}
{{- end }}
