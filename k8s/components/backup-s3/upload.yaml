# Four containers run in turn, each only if the one before succeeded: the backup, the upload of the data
# files, that of the manifests, and a check. `rclone copy` never deletes.
# The first accepts a backup that is not whole, so that it is uploaded. The last then fails the Job.
- op: add
  path: /metadata/labels/coterie-upload
  value: s3
# rclone retries by itself, and a new pod would only take another backup.
- op: replace
  path: /spec/jobTemplate/spec/podFailurePolicy
  value:
    rules:
      - action: FailJob
        onExitCodes: {containerName: copy-data, operator: NotIn, values: [0]}
      - action: FailJob
        onExitCodes: {containerName: copy-manifests, operator: NotIn, values: [0]}
      - action: FailJob
        onExitCodes: {containerName: verify, operator: NotIn, values: [0]}
- op: copy
  from: /spec/jobTemplate/spec/template/spec/containers
  path: /spec/jobTemplate/spec/template/spec/initContainers
- op: add
  path: /spec/jobTemplate/spec/template/spec/initContainers/0/args/-
  value: --allow-torn
- op: add
  path: /spec/jobTemplate/spec/template/spec/initContainers/0/args/-
  value: --accept-loss
- op: replace
  path: /spec/jobTemplate/spec/template/spec/containers/0/name
  value: verify
- op: replace
  path: /spec/jobTemplate/spec/template/spec/containers/0/args
  value: [backup, /backups, --verify]
- op: add
  path: /spec/jobTemplate/spec/template/spec/containers/0/volumeMounts/0/readOnly
  value: true
- op: add
  path: /spec/jobTemplate/spec/template/spec/initContainers/-
  value:
    name: copy-manifests
    image: rclone/rclone:1.73.3
    imagePullPolicy: IfNotPresent
    # --immutable fails if the bucket has a different backup of the same name.
    args: [copy, /backups, $(REMOTE), -v, --exclude-if-present=checkpoint.json, --include=/*Z/manifest.json, --immutable, --checksum]
    envFrom:
      - configMapRef: {name: coterie-backup-s3}
      # Without the Secret, the upload fails at once. Otherwise the pod would wait until the Job's deadline.
      - secretRef: {name: coterie-backup-s3, optional: true}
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
      - {name: backups, mountPath: /backups, readOnly: true}
- op: copy
  from: /spec/jobTemplate/spec/template/spec/initContainers/1
  path: /spec/jobTemplate/spec/template/spec/initContainers/-
- op: replace
  path: /spec/jobTemplate/spec/template/spec/initContainers/1/name
  value: copy-data
# A file that is damaged later must not replace its copy.
- op: replace
  path: /spec/jobTemplate/spec/template/spec/initContainers/1/args
  value: [copy, /backups, $(REMOTE), -v, --exclude-if-present=checkpoint.json, --include=/*Z/data-*.bin, --ignore-existing]
