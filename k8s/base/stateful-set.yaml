# One pod is one node: its name is the node's name, and so its place on the ring; its volume is the
# node's memory. Its address may change with every start.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: coterie
spec:
  replicas: 3
  serviceName: coterie-gossip
  # No pod is ready until it has reached others, so starting them one by one would wait forever.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  # Time for the others to hand over what they kept for a pod, before the next one is updated.
  minReadySeconds: 15
  selector:
    matchLabels:
      app.kubernetes.io/name: coterie
      app.kubernetes.io/component: node
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  template:
    metadata:
      labels:
        app.kubernetes.io/name: coterie
        app.kubernetes.io/component: node
      annotations:
        kubectl.kubernetes.io/default-container: coterie
    spec:
      serviceAccountName: coterie
      automountServiceAccountToken: false
      # A Service named coterie would put COTERIE_PORT and the like into our environment.
      enableServiceLinks: false
      # A pod stops within 30 s, but first waits up to an hour if another is rebuilding.
      # Change COTERIE_GRACE_SECONDS with it. The minimum is 30.
      terminationGracePeriodSeconds: 3630
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # Two nodes on one machine would be lost together. This is no constraint of spread: all of those are ignored
      # where machines lack the label of any, and many clusters know no zones.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: coterie
                  app.kubernetes.io/component: node
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: coterie
              app.kubernetes.io/component: node
      containers:
        - name: coterie
          image: coterie:0.3.0
          imagePullPolicy: IfNotPresent
          args: [serve, --config, /etc/coterie/coterie.toml]
          terminationMessagePolicy: FallbackToLogsOnError
          envFrom:
            # Exists only during a restore, when it moves the ports that applications use. Keep it last,
            # and do not set those ports in `env`. See k8s/restore.sh.
            - configMapRef: {name: coterie-restore, optional: true}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # Makes a cut-off node close its client connections, and a stopping node wait for rebuilds.
            - name: COTERIE_KUBERNETES
              value: "true"
            - name: COTERIE_GRACE_SECONDS
              value: "3630"
            - name: COTERIE__NODE__NAME
              value: $(POD_NAME)
            # Gossip wants an address. A pod that comes back with another one says so to all.
            - name: COTERIE__ADVERTISE__INTERNAL
              value: $(POD_IP):7401
            - name: COTERIE__ADVERTISE__CLIENT
              value: $(POD_NAME).coterie-gossip.$(POD_NAMESPACE).svc:7400
            - name: COTERIE__ADVERTISE__ADMIN
              value: $(POD_NAME).coterie-gossip.$(POD_NAMESPACE).svc:7402
          ports:
            - {name: client, containerPort: 7400, protocol: TCP}
            - {name: internal, containerPort: 7401, protocol: TCP}
            - {name: internal-udp, containerPort: 7401, protocol: UDP}
            - {name: admin, containerPort: 7402, protocol: TCP}
          # Nothing answers until the store is open and its journal replayed: up to ten minutes.
          startupProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
            terminationGracePeriodSeconds: 30
          # Whether this process's own loops turn. Never whether others can be reached.
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
            terminationGracePeriodSeconds: 30
          # Passes once this process has reached a majority, so a rolling update stops at a pod that finds
          # no peers. It fails while the pod is cut off or rebuilding, but not when the disk fills up.
          readinessProbe:
            httpGet: {path: "/servingz?strict", port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          # A pod that stops takes no new requests, and Services send it some for a moment. Needs Kubernetes 1.30.
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          resources:
            # No limit of processor time: a throttled node answers gossip late, and passes for dead.
            # The memory budget is three quarters of the limit.
            requests: {cpu: 500m, memory: 768Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/coterie, readOnly: true}
      volumes:
        - name: config
          configMap:
            name: coterie
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
