{{- $secured := not (empty (include "coterie.secured" .)) -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "coterie.metadata" (list . "-gossip") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "coterie.selector" . | nindent 4 }}
  ports:
    - {name: internal, port: 7401, targetPort: internal, protocol: TCP}
    - {name: internal-udp, port: 7401, targetPort: internal-udp, protocol: UDP}
    - {name: admin, port: 7402, targetPort: admin, protocol: TCP, appProtocol: {{ ternary "https" "http" $secured }}}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "coterie.metadata" (list . "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if ne .Values.service.type "ClusterIP" }}
  type: {{ .Values.service.type }}
  {{- end }}
  selector: {{- include "coterie.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7400, targetPort: client, protocol: TCP, appProtocol: {{ ternary "https" "kubernetes.io/h2c" $secured }}}
    {{- if .Values.redis.enabled }}
    - {name: redis, port: 6379, targetPort: redis, protocol: TCP, appProtocol: tcp}
    {{- end }}
    {{- if .Values.redis.cluster }}
    - {name: redis-cluster, port: 6380, targetPort: redis-cluster, protocol: TCP, appProtocol: tcp}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "coterie.metadata" (list . "-any") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "coterie.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7400, targetPort: client, protocol: TCP, appProtocol: {{ ternary "https" "kubernetes.io/h2c" $secured }}}
