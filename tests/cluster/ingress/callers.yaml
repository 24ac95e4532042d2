# A pod of the site's namespace on a node without Traefik, and another application.
apiVersion: v1
kind: Pod
metadata: {name: caller}
spec:
  nodeName: pluto
  terminationGracePeriodSeconds: 1
  containers: [{name: main, image: "hepto.test/pod:1", args: [serve, "9000"]}]
---
apiVersion: v1
kind: Namespace
metadata: {name: other}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: other, namespace: other}
---
apiVersion: v1
kind: Pod
metadata: {name: other, namespace: other, labels: {app: other}}
spec:
  nodeName: venus
  serviceAccountName: other
  terminationGracePeriodSeconds: 1
  containers: [{name: main, image: "hepto.test/pod:1", args: [web, "8080"]}]
---
apiVersion: v1
kind: Service
metadata: {name: other, namespace: other}
spec:
  selector: {app: other}
  ports: [{port: 80, targetPort: 8080}]
