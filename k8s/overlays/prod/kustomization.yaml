# Machines of their own for each node, scraped by a Prometheus operator. Set the image's registry,
# and the volumes' storage class if the default one is not on local or fast disks.
# Create the namespace and the Secrets first, and install with k8s/install.sh. See "Kustomize" in docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: coterie
# namespace.yaml is not listed, because `kubectl delete -k` would delete it with every volume.
resources:
  - ../../base
components:
  - ../../components/prometheus
  - ../../components/zones
  # Keep this last. For a cluster that already runs without security, replace it with ../../components/insecure.
  - ../../components/security
images:
  - name: coterie
    newName: registry.example.org/coterie
    newTag: 0.3.0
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
          requests: {cpu: "2", memory: 4Gi}
          limits: {memory: 4Gi}
      # The other half is left to the page cache.
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: COTERIE__MEMORY__BUDGET, value: 2GiB}
      - op: replace
        path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
        value: 200Gi
