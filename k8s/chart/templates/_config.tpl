{{/*
The settings that are fixed at bootstrap. None depends on `replicas`, so scaling restarts no pod:
the fewest possible pods bootstrap the cluster, and the others join it.
*/}}
{{- define "coterie.bootstrap" -}}
{{- $config := .Values.config }}
{{- $factor := dig "replication" "replicas" 3 $config -}}
bootstrap.expect: {{ dig "bootstrap" "expect" $factor $config | int | quote }}
cluster.name: {{ dig "cluster" "name" "coterie" $config | quote }}
replication.partitions: {{ dig "replication" "partitions" 4096 $config | int | quote }}
replication.replicas: {{ $factor | int | quote }}
{{- end }}

{{- define "coterie.settings" -}}
{{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6 -}}
node:
  data: /data/node
listen:
  client: "{{ $any }}:7400"
  internal: "{{ $any }}:7401"
  admin: "{{ $any }}:7402"
  {{- if .Values.redis.enabled }}
  redis: "{{ $any }}:6379"
  {{- end }}
  {{- if .Values.redis.cluster }}
  redis_cluster: "{{ $any }}:6380"
  {{- end }}
  insecure: {{ ne (include "coterie.securityMode" .) "enforced" }}
bootstrap:
  expect: {{ get (include "coterie.bootstrap" . | fromYaml) "bootstrap.expect" }}
  seeds: ["dns:///{{ include "coterie.fullname" . }}-gossip:7401"]
log:
  format: json
{{- if .Values.tracing.endpoint }}
telemetry:
  otlp_endpoint: {{ .Values.tracing.endpoint | quote }}
  sample_ratio: {{ .Values.tracing.sampleRatio }}
{{- end }}
{{- end }}

{{/* coterie.toml. Helm's toToml would write the integers of a values file as floats. */}}
{{- define "coterie.toml" -}}
{{- range $section, $keys := mergeOverwrite (include "coterie.settings" . | fromYaml) .Values.config }}
[{{ $section }}]
{{- range $key, $value := $keys }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* What state.yaml last recorded. Empty once the data is gone, and under `helm template`. */}}
{{- define "coterie.state" -}}
{{- $name := include "coterie.fullname" . }}
{{- $state := (lookup "v1" "ConfigMap" .Release.Namespace (print $name "-state")).data | default dict }}
{{- $hasData := false }}
{{- range until (int $state.replicas) }}
  {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) }}
    {{- $hasData = true }}
  {{- end }}
{{- end }}
{{- ternary $state dict $hasData | toYaml }}
{{- end }}

{{/* Not empty if the cluster has more pods than `replicas`, even if `kubectl scale` added them. */}}
{{- define "coterie.shrinks" -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "coterie.fullname" .) }}
{{- $before := max (dig "spec" "replicas" 0 $live) (include "coterie.state" . | fromYaml).replicas }}
{{- if gt $before (int64 .Values.replicas) }}{{ $before }}{{ end }}
{{- end }}

{{- define "coterie.storage" -}}
size={{ .Values.storage.size }}{{ with .Values.storage.className }} className={{ . }}{{ end }}
{{- end }}
