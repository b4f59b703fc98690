- op: add
  path: /spec/endpoints/0/scheme
  value: https
- op: add
  path: /spec/endpoints/0/tlsConfig
  value:
    # Prometheus connects to pod IP addresses, which are not in the certificate.
    serverName: coterie
    ca:
      secret: {name: coterie-tls, key: ca.crt}
- op: add
  path: /spec/endpoints/0/authorization
  value:
    type: Bearer
    credentials: {name: coterie-token-prometheus, key: token}
