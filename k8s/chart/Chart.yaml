apiVersion: v2
name: coterie
description: A leaderless, Dynamo-style replicated key-value store
type: application
version: 0.3.0
appVersion: "0.3.0"
# The preStop sleep action needs 1.30. The suffix admits versions such as 1.30.2-eks.
kubeVersion: ">=1.30.0-0"
keywords: [database, key-value, dynamo, redis]
annotations:
  licenses: Apache-2.0
