{{- /* The objects of components/backup and components/backup-s3, whose comments give the reasons. */}}
{{- define "coterie.backupMetadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  app.kubernetes.io/name: coterie-backup
  {{- include "coterie.labels" . | nindent 2 }}
{{- end }}

{{- define "coterie.backupContainer" -}}
terminationMessagePolicy: FallbackToLogsOnError
resources: {{- toYaml .Values.backup.resources | nindent 2 }}
securityContext: {{- include "coterie.containerSecurity" . | nindent 2 }}
{{- end }}

{{- define "coterie.rcloneContainer" -}}
image: {{ .Values.backup.s3.image | quote }}
imagePullPolicy: IfNotPresent
envFrom:
  - configMapRef: {name: {{ include "coterie.fullname" . }}-backup-s3}
  - secretRef: {name: {{ .Values.backup.s3.existingSecret | quote }}, optional: true}
volumeMounts:
  - {name: backups, mountPath: /backups, readOnly: true}
{{ include "coterie.backupContainer" . }}
{{- end }}

{{- $name := include "coterie.fullname" . }}
{{- $secured := include "coterie.secured" . }}
{{- $backup := .Values.backup }}
{{- $s3 := $backup.s3 }}
{{- if $s3.enabled }}
{{- if not $backup.enabled }}{{ fail "backup.s3.enabled needs backup.enabled" }}{{ end }}
{{- if not $s3.path }}{{ fail "backup.s3.enabled needs backup.s3.path, as BUCKET/PREFIX" }}{{ end }}
{{- if and (ne $s3.provider "AWS") (not $s3.endpoint) }}
{{- fail "backup.s3.endpoint is required unless backup.s3.provider is AWS" }}
{{- end }}
{{- end }}
{{- if $backup.enabled }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  {{- include "coterie.backupMetadata" . | nindent 2 }}
    {{- if $s3.enabled }}
    coterie-upload: s3
    {{- end }}
spec:
  schedule: {{ $backup.schedule | quote }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 3600
  successfulJobsHistoryLimit: 3
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 6
      activeDeadlineSeconds: 72000
      podFailurePolicy:
        rules:
          {{- if $s3.enabled }}
          - action: FailJob
            onExitCodes: {containerName: copy-data, operator: NotIn, values: [0]}
          - action: FailJob
            onExitCodes: {containerName: copy-manifests, operator: NotIn, values: [0]}
          - action: FailJob
            onExitCodes: {containerName: verify, operator: NotIn, values: [0]}
          {{- else }}
          - action: FailJob
            onExitCodes: {containerName: backup, operator: In, values: [8]}
          {{- end }}
      template:
        {{- $labels := dict "app.kubernetes.io/name" "coterie-backup" "app.kubernetes.io/instance" .Release.Name "coterie-client" "true" }}
        metadata: {{- include "coterie.jobMetadata" (list . $labels dict) | nindent 10 }}
        spec:
          {{- include "coterie.jobDefaults" . | nindent 10 }}
          {{ if $s3.enabled }}initContainers{{ else }}containers{{ end }}:
            - name: backup
              image: {{ include "coterie.image" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              args: [backup, /backups, --keep={{ int $backup.keep }}, "--addr={{ $name }}:7400"{{ if $s3.enabled }}, --allow-torn, --accept-loss{{ end }}]
              {{- include "coterie.backupContainer" . | nindent 14 }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
              {{- if $secured }}
                - {name: credentials, mountPath: /etc/coterie-client, readOnly: true}
              env:
                - {name: COTERIE_CA_FILE, value: /etc/coterie-client/ca.crt}
                - {name: COTERIE_TOKEN_FILE, value: /etc/coterie-client/token}
              {{- end }}
          {{- if $s3.enabled }}
            - name: copy-data
              args: [copy, /backups, $(REMOTE), -v, --exclude-if-present=checkpoint.json, --include=/*Z/data-*.bin, --ignore-existing]
              {{- include "coterie.rcloneContainer" . | nindent 14 }}
            - name: copy-manifests
              args: [copy, /backups, $(REMOTE), -v, --exclude-if-present=checkpoint.json, --include=/*Z/manifest.json, --immutable, --checksum]
              {{- include "coterie.rcloneContainer" . | nindent 14 }}
          containers:
            - name: verify
              image: {{ include "coterie.image" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              args: [backup, /backups, --verify]
              {{- include "coterie.backupContainer" . | nindent 14 }}
              volumeMounts:
                - {name: backups, mountPath: /backups, readOnly: true}
          {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ $name }}-backups
            {{- if $secured }}
            - name: credentials
              projected:
                defaultMode: 288
                sources:
                  - secret:
                      name: {{ $name }}-token-backup
                      items: [{key: token, path: token}]
                  - secret:
                      name: {{ $name }}-tls
                      items: [{key: ca.crt, path: ca.crt}]
            {{- end }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backups
  {{- include "coterie.backupMetadata" . | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.storage.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $backup.storage.size }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-backup
  {{- include "coterie.backupMetadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: coterie-backup
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  policyTypes: [Ingress, Egress]
  egress:
    - to:
        - podSelector:
            matchLabels: {{- include "coterie.selector" . | nindent 14 }}
      ports:
        - {port: 7400, protocol: TCP}
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
{{- end }}
{{- end }}
{{- if $s3.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-backup-s3
  {{- include "coterie.backupMetadata" . | nindent 2 }}
data:
  REMOTE: ":s3:{{ trimSuffix "/" $s3.path }}"
  RCLONE_S3_PROVIDER: {{ quote $s3.provider }}
  RCLONE_S3_ENDPOINT: {{ quote $s3.endpoint }}
  RCLONE_S3_REGION: {{ quote $s3.region }}
  RCLONE_S3_NO_CHECK_BUCKET: "true"
  RCLONE_RETRIES_SLEEP: 10s
  RCLONE_CONFIG: /dev/null
{{- if .Values.networkPolicy.enabled }}
{{- $port := (urlParse $s3.endpoint).host | regexFind ":[0-9]+$" | trimPrefix ":" }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-backup-s3
  {{- include "coterie.backupMetadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: coterie-backup
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  policyTypes: [Egress]
  egress:
    - ports:
        - {port: {{ $port | default (ternary 80 443 (hasPrefix "http:" $s3.endpoint)) }}, protocol: TCP}
        {{- with $s3.targetPort }}
        - {port: {{ . }}, protocol: TCP}
        {{- end }}
{{- end }}
{{- end }}
