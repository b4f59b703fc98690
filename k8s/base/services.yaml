# Pods find each other here. It must list unready pods too, because no pod is ready until it has
# reached others. It also gives each pod the DNS name that it advertises to clients.
apiVersion: v1
kind: Service
metadata:
  name: coterie-gossip
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: coterie
    app.kubernetes.io/component: node
  ports:
    - name: internal
      port: 7401
      targetPort: internal
      protocol: TCP
    - name: internal-udp
      port: 7401
      targetPort: internal-udp
      protocol: UDP
    - name: admin
      port: 7402
      targetPort: admin
      protocol: TCP
      appProtocol: http
---
# Where clients begin: ready pods only. They learn the others from whoever answers.
apiVersion: v1
kind: Service
metadata:
  name: coterie
spec:
  selector:
    app.kubernetes.io/name: coterie
    app.kubernetes.io/component: node
  ports:
    - name: client
      port: 7400
      targetPort: client
      protocol: TCP
      appProtocol: kubernetes.io/h2c
---
# For ordinary keys, which a pod serves even without a majority. It lists every pod, and gRPC clients
# choose one that answers. It is headless, because a cluster IP would also send connections to dead pods.
apiVersion: v1
kind: Service
metadata:
  name: coterie-any
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: coterie
    app.kubernetes.io/component: node
  ports:
    - name: client
      port: 7400
      targetPort: client
      protocol: TCP
      appProtocol: kubernetes.io/h2c
