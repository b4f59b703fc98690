{{- $name := include "coterie.fullname" . -}}
# Moves the data off the surplus pods before the StatefulSet shrinks. A rollback renders nothing and
# cannot know whether it shrinks the cluster, so it always runs this Job.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-down
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "coterie.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if include "coterie.shrinks" . }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    metadata: {{- include "coterie.jobMetadata" (list . (include "coterie.adminSelector" . | fromYaml) dict) | nindent 6 }}
    spec:
      {{- $first := printf "%s-%d" $name (int .Values.replicas) }}
      {{- include "coterie.adminPod" (list . (print $name ":7400") "decommission" $first "--and-above" "--wait" "--timeout=72h") | nindent 6 }}
