# The probes stay as they are: /healthz and /servingz need neither TLS nor credentials.
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: COTERIE__SECURITY__MODE, value: enforced}
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: COTERIE__SECURITY__DIR, value: /etc/coterie-security}
# A node refuses to start if another patch turns security off.
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: COTERIE__LISTEN__INSECURE, value: "false"}
# For `kubectl exec POD -- coterie COMMAND`. The node itself does not use these.
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: COTERIE_CA_FILE, value: /etc/coterie-security/ca.crt}
- op: add
  path: /spec/template/spec/containers/0/env/-
  value: {name: COTERIE_TOKEN_FILE, value: /etc/coterie-security/kubectl.token}
# No subPath: the kubelet would not update the files when a Secret changes.
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value: {name: security, mountPath: /etc/coterie-security, readOnly: true}
- op: add
  path: /spec/template/spec/volumes/-
  value:
    name: security
    projected:
      # 0440: the files belong to root, and the node reads them through fsGroup.
      defaultMode: 288
      sources:
        - secret: {name: coterie-tls}
        - secret: {name: coterie-security}
        - secret:
            name: coterie-token-kubectl
            optional: true
            items: [{key: token, path: kubectl.token}]
