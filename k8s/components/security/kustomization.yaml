# TLS and authentication for the nodes, and credentials for Prometheus and the backups if the overlay
# has them. List this component last, because it patches only what comes before it. The Secrets come
# from k8s/secrets.sh. See "Use your own Secrets" in docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: StatefulSet, name: coterie}
    path: nodes.yaml
  - target: {kind: ServiceMonitor, name: coterie}
    path: prometheus.yaml
  - target: {kind: CronJob, name: coterie-backup}
    path: backup.yaml
  - target: {kind: CronJob, name: coterie-backup, labelSelector: coterie-upload=s3}
    path: backup-s3.yaml
  # Gateways and service meshes choose their protocol by appProtocol.
  - target: {kind: Service, name: "coterie(-any)?"}
    patch: |-
      - {op: test, path: /spec/ports/0/name, value: client}
      - {op: replace, path: /spec/ports/0/appProtocol, value: https}
  - target: {kind: Service, name: coterie-gossip}
    patch: |-
      - {op: test, path: /spec/ports/2/name, value: admin}
      - {op: replace, path: /spec/ports/2/appProtocol, value: https}
