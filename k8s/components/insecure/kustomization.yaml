# Runs the nodes without TLS and authentication: whoever can connect has full access. List it instead of
# `security`, for a throwaway or for a cluster that already runs this way. See "Kustomize" in docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: StatefulSet, name: coterie}
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value:
          name: COTERIE__LISTEN__INSECURE
          value: "true"
