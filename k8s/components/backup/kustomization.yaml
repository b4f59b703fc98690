# A nightly backup to a volume of its own. See docs/kubernetes-backup.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
# Apply volume-claim.yaml separately. It is not listed, because `kubectl delete -k` would delete it with the backups.
resources:
  - cron-job.yaml
  - network-policy.yaml
