apiVersion: v1
kind: Service
metadata: {name: site}
spec:
  selector: {app: site}
  ports: [{port: 80, targetPort: 8080}]
---
# As cert-manager's documentation has it: a Gateway of one's own, with a listener for the host.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: own
  annotations: {cert-manager.io/cluster-issuer: hepto-acme}
spec:
  gatewayClassName: hepto-traefik
  listeners:
    - {name: http, port: 80, protocol: HTTP}
    - {name: https, port: 443, protocol: HTTPS, hostname: own.example.org, tls: {certificateRefs: [{name: own-tls}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: own}
spec:
  parentRefs: [{name: own}]
  hostnames: [own.example.org]
  rules:
    - backendRefs: [{name: site, port: 80}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: old
  annotations: {kubernetes.io/tls-acme: "true"}
spec:
  tls: [{hosts: [old.example.org], secretName: old-tls}]
  rules:
    - host: old.example.org
      http:
        paths: [{path: /, pathType: Prefix, backend: {service: {name: site, port: {number: 80}}}}]
