apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "coterie.metadata" (list . "") | nindent 2 }}
  annotations:
    coterie/storage: {{ include "coterie.storage" . | quote }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ include "coterie.fullname" . }}-gossip
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 15
  selector:
    matchLabels: {{- include "coterie.selector" . | nindent 6 }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    metadata:
      labels:
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- include "coterie.selector" . | nindent 8 }}
      annotations:
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        kubectl.kubernetes.io/default-container: coterie
        coterie/checksum: {{ include "coterie.nodeChecksum" . | quote }}
        coterie/security-mode: {{ include "coterie.securityMode" . | quote }}
        coterie/config: |
          {{- include "coterie.toml" . | trim | nindent 10 }}
    spec: {{- include "coterie.nodePod" . | nindent 6 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "coterie.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels: {{- include "coterie.selector" . | nindent 6 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "coterie.metadata" (list . "") | nindent 2 }}
automountServiceAccountToken: false
