# rclone's environment. The Secret of the same name adds the key, and overrides any of these.
apiVersion: v1
kind: ConfigMap
metadata:
  name: coterie-backup-s3
  labels:
    app.kubernetes.io/name: coterie-backup
data:
  # :s3:BUCKET/PREFIX. Give each installation its own prefix. No bucket can have the placeholder's name.
  REMOTE: ":s3:YOUR..BUCKET/coterie"
  # One of rclone's S3 providers, such as AWS, Ceph, Minio, SeaweedFS or Other.
  RCLONE_S3_PROVIDER: AWS
  # A URL. Only AWS needs none. If its port, or its Service's targetPort, is not 443, change network-policy.yaml too.
  RCLONE_S3_ENDPOINT: ""
  RCLONE_S3_REGION: ""
  # The key needs no right to create buckets.
  RCLONE_S3_NO_CHECK_BUCKET: "true"
  RCLONE_RETRIES_SLEEP: 10s
  RCLONE_CONFIG: /dev/null
