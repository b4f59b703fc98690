- op: add
  path: /spec/template/spec/initContainers
  value:
    - name: zone
      image: coterie:0.3.0
      imagePullPolicy: IfNotPresent
      # The variables select the lookup, so an older image only prints its version.
      args: [--version]
      env:
        - {name: COTERIE_ZONE_OF_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: COTERIE_ZONE_LABEL, value: topology.kubernetes.io/zone}
        # On the data volume, the last zone survives an outage of the API server.
        - {name: COTERIE_ZONE_FILE, value: /data/zone}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {memory: 128Mi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - {name: data, mountPath: /data}
        - {name: api-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: COTERIE_ZONE_FILE, value: /data/zone}
# Only the init container mounts the token.
- op: add
  path: /spec/template/spec/volumes/-
  value:
    name: api-token
    projected:
      sources:
        - serviceAccountToken: {path: token, expirationSeconds: 600}
        - configMap:
            name: kube-root-ca.crt
            items: [{key: ca.crt, path: ca.crt}]
