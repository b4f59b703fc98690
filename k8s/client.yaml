# A sample client of a secured cluster. See "Connect clients" in docs/kubernetes.md.
apiVersion: v1
kind: Pod
metadata:
  name: coterie-client
  labels:
    # The nodes' NetworkPolicy admits clients by this label.
    coterie-client: "true"
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    fsGroup: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: client
      image: registry.example.org/coterie:0.3.0
      args: [scan, orders/, --limit=10]
      env:
        - {name: COTERIE_ADDR, value: "coterie.coterie.svc:7400"}
        - {name: COTERIE_CA_FILE, value: /etc/coterie-client/ca.crt}
        - {name: COTERIE_TOKEN_FILE, value: /etc/coterie-client/token}
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop: [ALL]
      volumeMounts:
        - {name: credentials, mountPath: /etc/coterie-client, readOnly: true}
  volumes:
    - name: credentials
      # 0440: the files belong to root, and the client reads them through fsGroup.
      secret: {secretName: coterie-token-app, defaultMode: 288}
