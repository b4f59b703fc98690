# With backup-s3, the backup is an init container. Move the credentials there, away from the last container.
- op: move
  from: /spec/jobTemplate/spec/template/spec/containers/0/env
  path: /spec/jobTemplate/spec/template/spec/initContainers/0/env
- op: move
  from: /spec/jobTemplate/spec/template/spec/containers/0/volumeMounts/1
  path: /spec/jobTemplate/spec/template/spec/initContainers/0/volumeMounts/-
