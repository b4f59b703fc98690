# A throwaway: it has no security, its nodes may share a host, and `kubectl delete -k` deletes its data.
# A cluster on one machine: little memory, small volumes, traces to look at. The image is imported,
# not pulled: see docs/kubernetes.md. Nodes compare their copies, and look for dead records, every 2 s
# instead of minutes: that is what chaos/k3d.sh waits for after its faults.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: coterie
resources:
  - namespace.yaml
  - ../../base
components:
  - ../../components/insecure
  - ../../components/redis
  - ../../components/shared-hosts
  - ../../components/tracing
  - ../../components/zones
# Puts the namespace into the names of the zones component's cluster-wide objects.
replacements:
  - source: {kind: StatefulSet, name: coterie, fieldPath: metadata.namespace}
    targets:
      - select: {kind: ClusterRole, name: "coterie-zones:coterie"}
        fieldPaths: [metadata.name]
        options: {delimiter: ":", index: 1}
      - select: {kind: ClusterRoleBinding, name: "coterie-zones:coterie"}
        fieldPaths: [metadata.name, roleRef.name]
        options: {delimiter: ":", index: 1}
patches:
  - target: {kind: StatefulSet, name: coterie}
    patch: |-
      - op: replace
        path: /spec/template/spec/containers/0/resources
        value:
          requests: {cpu: 100m, memory: 128Mi}
          limits: {memory: 512Mi}
      - op: replace
        path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
        value: 2Gi
      - op: replace
        path: /spec/minReadySeconds
        value: 2
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: COTERIE__ANTI_ENTROPY__INTERVAL, value: 2s}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: COTERIE__COLLECTION__INTERVAL, value: 2s}
      # Trace every request, so that the first one shows in Jaeger.
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: COTERIE__TELEMETRY__SAMPLE_RATIO, value: "1"}
