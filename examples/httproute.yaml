# Publishes the Service `site` through hepto-node's Gateway, with a certificate. Apply it in the
# Service's namespace. See docs/apps/publish.md.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: site}
spec:
  parentRefs: [{name: hepto-traefik, namespace: hepto-ingress}]
  hostnames: [www.example.org]
  rules:
    - backendRefs: [{name: site, port: 80}]
