apiVersion: batch/v1
kind: CronJob
metadata:
  name: coterie-backup
  labels:
    app.kubernetes.io/name: coterie-backup
spec:
  schedule: "0 2 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 3600
  successfulJobsHistoryLimit: 3
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      # A new pod resumes the backup of the pod that failed, if that began in the last 15 minutes.
      backoffLimit: 6
      # With exit code 8, the backup is kept, but is not whole. Another attempt would meet the same load.
      podFailurePolicy:
        rules:
          - action: FailJob
            onExitCodes: {containerName: backup, operator: In, values: [8]}
      # Less than a day, so that a stuck Job cannot block the next one.
      activeDeadlineSeconds: 72000
      template:
        metadata:
          labels:
            # Not `coterie`: the nodes' anti-affinity would keep this pod off all of their hosts.
            app.kubernetes.io/name: coterie-backup
            # The nodes' NetworkPolicy admits clients by this label.
            coterie-client: "true"
        spec:
          # Failed pods stay, with their logs.
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              image: coterie:0.3.0
              imagePullPolicy: IfNotPresent
              # The image has no shell. With --keep, the command names each backup and deletes old ones.
              args: [backup, /backups, --keep=7, --addr=coterie:7400]
              terminationMessagePolicy: FallbackToLogsOnError
              resources:
                requests: {cpu: 250m, memory: 128Mi}
                limits: {memory: 512Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - {name: backups, mountPath: /backups}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: coterie-backups
