# The port for Redis clients in cluster mode, on 6380. It does not need the redis component, and is secured
# in the same way. See "Redis clients" in docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configMapGenerator:
  - name: coterie-redis-cluster
    literals:
      - COTERIE__LISTEN__REDIS_CLUSTER=0.0.0.0:6380
patches:
  - target: {kind: StatefulSet, name: coterie}
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/ports/-
        value: {name: redis-cluster, containerPort: 6380, protocol: TCP}
      - op: add
        path: /spec/template/spec/containers/0/envFrom/0
        value: {configMapRef: {name: coterie-redis-cluster}}
      # The slot map has this name, which the nodes' certificate covers.
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value:
          name: COTERIE__ADVERTISE__REDIS_CLUSTER
          value: $(POD_NAME).coterie-gossip.$(POD_NAMESPACE).svc:6380
      # Moves the port during a restore. restore.sh cannot set the variable for all clusters, because
      # older releases refuse unknown settings.
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value:
          name: COTERIE__LISTEN__REDIS_CLUSTER
          valueFrom: {configMapKeyRef: {name: coterie-restore, key: LOCKED_REDIS_CLUSTER, optional: true}}
  - target: {kind: Service, name: coterie}
    patch: |-
      - op: add
        path: /spec/ports/-
        value: {name: redis-cluster, port: 6380, targetPort: redis-cluster, protocol: TCP, appProtocol: tcp}
  - target: {kind: NetworkPolicy, name: coterie}
    patch: |-
      - op: test
        path: /spec/ingress/0/from/0/podSelector/matchLabels/coterie-client
        value: "true"
      - op: add
        path: /spec/ingress/0/ports/-
        value: {port: 6380, protocol: TCP}
