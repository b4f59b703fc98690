{{- /*
A pod that was scaled away keeps its claim, and its decommissioned node joins again only on command.
Such a pod is absent, or unready if an earlier upgrade has failed. The command skips those that are members.
*/}}
{{- $name := include "coterie.fullname" . }}
{{- $returning := list }}
{{- range until (int .Values.replicas) }}
  {{- $podName := printf "%s-%d" $name . }}
  {{- $ready := false }}
  {{- range lookup "v1" "Pod" $.Release.Namespace $podName | dig "status" "conditions" list }}
    {{- $ready = or $ready (and (eq .type "Ready") (eq .status "True")) }}
  {{- end }}
  {{- if and (not $ready) (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (print "data-" $podName)) }}
    {{- $returning = append $returning $podName }}
  {{- end }}
{{- end }}
{{- if and .Release.IsUpgrade $returning (dig "config" "membership" "auto_join" true .Values.AsMap) }}
# This is no hook, because `helm upgrade --wait` runs hooks only once the pods are ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-up-{{ .Release.Revision }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "coterie.labels" . | nindent 4 }}
spec:
  template:
    metadata: {{- include "coterie.jobMetadata" (list . (include "coterie.adminSelector" . | fromYaml) dict) | nindent 6 }}
    spec:
      {{- include "coterie.adminPod" (list . (print $name ":7400") "apply" (print "--rejoin=" (join "," $returning)) "--wait" "--timeout=72h") | nindent 6 }}
{{- end }}
