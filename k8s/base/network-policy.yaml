# Who may speak with a node. Without the security component, this is the only access control.
# Probes come from the kubelet, which no policy shuts out.
# Ports are numbers, because not every network plugin resolves their names.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: coterie
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: coterie
      app.kubernetes.io/component: node
  policyTypes: [Ingress, Egress]
  ingress:
    # Clients: pods that bear the label, in any namespace.
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              coterie-client: "true"
      ports:
        - {port: 7400, protocol: TCP}
    # Other nodes: gossip and streams, and the client port, where a node queries peers that it has no stream to.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: coterie
              app.kubernetes.io/component: node
      ports:
        - {port: 7400, protocol: TCP}
        - {port: 7401, protocol: TCP}
        - {port: 7401, protocol: UDP}
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: coterie
              app.kubernetes.io/component: node
      ports:
        - {port: 7400, protocol: TCP}
        - {port: 7401, protocol: TCP}
        - {port: 7401, protocol: UDP}
    # The names of other nodes. A node-local cache of names is no pod, so no selector fits.
    - ports:
        - {port: 53, protocol: UDP}
        - {port: 53, protocol: TCP}
