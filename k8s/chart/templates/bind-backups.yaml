{{- define "coterie.bindingPod" -}}
{{ include "coterie.jobDefaults" . }}
containers:
  - name: bind
    image: {{ include "coterie.image" . | quote }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    args: [--version]
    resources: {{- toYaml .Values.backup.resources | nindent 6 }}
    securityContext: {{- include "coterie.containerSecurity" . | nindent 6 }}
    volumeMounts:
      - {name: backups, mountPath: /backups}
volumes:
  - name: backups
    persistentVolumeClaim:
      claimName: {{ include "coterie.fullname" . }}-backups
{{- end }}

{{- if .Values.backup.enabled }}
{{- $name := include "coterie.fullname" . }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (print $name "-backups") }}
{{- if ne (dig "status" "phase" "" $claim) "Bound" }}
{{- $pod := include "coterie.bindingPod" . }}
{{- $metadata := include "coterie.jobMetadata" (list . dict dict) }}
# A WaitForFirstConsumer storage class binds a claim only for a pod. Without this Job, `helm --wait` would
# wait for the first scheduled backup. The name has a hash because a Job's pod template is immutable.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-bind-backups-{{ print $metadata $pod | sha256sum | trunc 8 }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "coterie.labels" . | nindent 4 }}
spec:
  template:
    metadata: {{- $metadata | nindent 6 }}
    spec: {{- $pod | nindent 6 }}
{{- end }}
{{- end }}
