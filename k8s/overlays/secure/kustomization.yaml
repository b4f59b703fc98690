# The last stage of securing a running cluster, after ../permissive. It renders the same objects as ../prod.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../prod
