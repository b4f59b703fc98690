# It must hold one backup more than --keep: the oldest is deleted only after the newest has finished.
# Repeated and torn backups need more; see docs/backup.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: coterie-backups
  labels:
    app.kubernetes.io/name: coterie-backup
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 160Gi
