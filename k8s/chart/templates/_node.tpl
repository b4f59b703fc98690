{{/* A node's pod spec. k8s/base/stateful-set.yaml gives the reasons for these fields, and CI compares the two. */}}
{{- define "coterie.nodePod" -}}
{{- $name := include "coterie.fullname" . }}
{{- $host := printf "$(POD_NAME).%s-gossip.$(POD_NAMESPACE).svc" $name }}
{{- $grace := .Values.terminationGracePeriodSeconds | default 3630 | int }}
{{- $secured := include "coterie.secured" . -}}
serviceAccountName: {{ $name }}
{{ include "coterie.podDefaults" . }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
terminationGracePeriodSeconds: {{ $grace }}
affinity: {{- include "coterie.affinity" . | nindent 2 }}
topologySpreadConstraints:
  - topologyKey: {{ .Values.zones.label | quote }}
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "coterie.selector" . | nindent 8 }}
{{- if .Values.zones.enabled }}
initContainers:
  - name: zone
    image: {{ include "coterie.image" . | quote }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    args: [--version]
    env:
      - {name: COTERIE_ZONE_OF_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
      - {name: COTERIE_ZONE_LABEL, value: {{ .Values.zones.label | quote }}}
      - {name: COTERIE_ZONE_FILE, value: /data/zone}
    resources:
      requests: {cpu: 10m, memory: 32Mi}
      limits: {memory: 128Mi}
    securityContext: {{- include "coterie.containerSecurity" . | nindent 6 }}
    volumeMounts:
      - {name: data, mountPath: /data}
      - {name: api-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
{{- end }}
containers:
  - name: coterie
    image: {{ include "coterie.image" . | quote }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    args: [serve, --config, /etc/coterie/coterie.toml]
    terminationMessagePolicy: FallbackToLogsOnError
    envFrom:
      - configMapRef: {name: {{ $name }}-restore, optional: true}
    env:
      - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
      - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
      - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
      - {name: COTERIE_KUBERNETES, value: "true"}
      - {name: COTERIE_GRACE_SECONDS, value: "{{ $grace }}"}
      - {name: COTERIE__NODE__NAME, value: $(POD_NAME)}
      - {name: COTERIE__ADVERTISE__INTERNAL, value: "{{ ternary "[$(POD_IP)]" "$(POD_IP)" .Values.ipv6 }}:7401"}
      - {name: COTERIE__ADVERTISE__CLIENT, value: "{{ $host }}:7400"}
      - {name: COTERIE__ADVERTISE__ADMIN, value: "{{ $host }}:7402"}
      {{- if .Values.redis.enabled }}
      - {name: COTERIE__ADVERTISE__REDIS, value: "{{ $host }}:6379"}
      {{- end }}
      {{- if .Values.redis.cluster }}
      - {name: COTERIE__ADVERTISE__REDIS_CLUSTER, value: "{{ $host }}:6380"}
      - name: COTERIE__LISTEN__REDIS_CLUSTER
        valueFrom: {configMapKeyRef: {name: {{ $name }}-restore, key: LOCKED_REDIS_CLUSTER, optional: true}}
      {{- end }}
      {{- if .Values.zones.enabled }}
      - {name: COTERIE_ZONE_FILE, value: /data/zone}
      {{- end }}
      {{- if $secured }}
      - {name: COTERIE__SECURITY__MODE, value: {{ include "coterie.securityMode" . }}}
      - {name: COTERIE__SECURITY__DIR, value: /etc/coterie-security}
      - {name: COTERIE_CA_FILE, value: /etc/coterie-security/ca.crt}
      - {name: COTERIE_TOKEN_FILE, value: /etc/coterie-security/kubectl.token}
      {{- end }}
      {{- with .Values.extraEnv }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
    ports:
      - {name: client, containerPort: 7400, protocol: TCP}
      - {name: internal, containerPort: 7401, protocol: TCP}
      - {name: internal-udp, containerPort: 7401, protocol: UDP}
      - {name: admin, containerPort: 7402, protocol: TCP}
      {{- if .Values.redis.enabled }}
      - {name: redis, containerPort: 6379, protocol: TCP}
      {{- end }}
      {{- if .Values.redis.cluster }}
      - {name: redis-cluster, containerPort: 6380, protocol: TCP}
      {{- end }}
    startupProbe:
      httpGet: {path: /healthz, port: admin}
      periodSeconds: 2
      timeoutSeconds: 2
      failureThreshold: {{ div (add (.Values.startupSeconds | default 600) 1) 2 }}
      terminationGracePeriodSeconds: 30
    livenessProbe:
      httpGet: {path: /healthz, port: admin}
      periodSeconds: 10
      timeoutSeconds: 5
      failureThreshold: 3
      terminationGracePeriodSeconds: 30
    readinessProbe:
      httpGet: {path: "/servingz?strict", port: admin}
      periodSeconds: 2
      timeoutSeconds: 2
      failureThreshold: 2
    lifecycle:
      preStop:
        sleep: {seconds: 5}
    resources: {{- toYaml .Values.resources | nindent 6 }}
    securityContext: {{- include "coterie.containerSecurity" . | nindent 6 }}
    volumeMounts:
      - {name: data, mountPath: /data}
      - {name: config, mountPath: /etc/coterie, readOnly: true}
      {{- if $secured }}
      - {name: security, mountPath: /etc/coterie-security, readOnly: true}
      {{- end }}
volumes:
  {{- /* With a shared ConfigMap, a bad setting would also reach pods that the rollout has not updated. */}}
  - name: config
    downwardAPI:
      items:
        - path: coterie.toml
          fieldRef: {fieldPath: "metadata.annotations['coterie/config']"}
  {{- if .Values.zones.enabled }}
  - name: api-token
    projected:
      sources:
        - serviceAccountToken: {path: token, expirationSeconds: 600}
        - configMap:
            name: kube-root-ca.crt
            items: [{key: ca.crt, path: ca.crt}]
  {{- end }}
  {{- if $secured }}
  - name: security
    projected:
      defaultMode: 288
      sources:
        - secret: {name: {{ $name }}-tls}
        - secret: {name: {{ $name }}-security}
        - secret:
            name: {{ $name }}-token-kubectl
            optional: true
            items: [{key: token, path: kubectl.token}]
  {{- end }}
{{- end }}

{{/* The user's affinity, plus the term that keeps the nodes on separate hosts. */}}
{{- define "coterie.affinity" -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "coterie.selector" . | fromYaml)) }}
{{- if eq (include "coterie.antiAffinity" .) "preferred" }}
  {{- $term = dict "weight" 100 "podAffinityTerm" $term }}
{{- end }}
{{- $affinity := .Values.affinity | default dict | deepCopy }}
{{- $field := print (include "coterie.antiAffinity" .) "DuringSchedulingIgnoredDuringExecution" }}
{{- $terms := append (dig "podAntiAffinity" $field list $affinity | default list) $term }}
{{- mergeOverwrite $affinity (dict "podAntiAffinity" (dict $field $terms)) | toYaml }}
{{- end }}

{{/* Changes when the pod template does, so that checks.yaml can tell whether an upgrade restarts pods. */}}
{{- define "coterie.nodeChecksum" -}}
{{ list (include "coterie.nodePod" . | fromYaml) (include "coterie.toml" .) .Values.podAnnotations (.Values.podLabels | default dict) | toJson | sha256sum }}
{{- end }}
