# The first stage of securing a running cluster. Nodes offer TLS, but still give full access to callers
# without credentials. See "Secure a running cluster" in docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../prod
patches:
  - target: {kind: StatefulSet, name: coterie}
    patch: |-
      apiVersion: apps/v1
      kind: StatefulSet
      metadata:
        name: coterie
      spec:
        template:
          spec:
            containers:
              - name: coterie
                env:
                  - {name: COTERIE__SECURITY__MODE, value: permissive}
                  - {name: COTERIE__LISTEN__INSECURE, value: "true"}
