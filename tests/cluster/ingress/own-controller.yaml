# An ingress controller that the cluster's administrators installed themselves.
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: own-traefik, namespace: kube-system}
spec:
  repo: https://traefik.github.io/charts
  chart: traefik
  valuesContent: |
    global: {checkNewVersion: false}
    image: {tag: TRAEFIK_IMAGE}
    deployment: {kind: DaemonSet}
    nodeSelector: {kubernetes.io/hostname: mars}
    service: {enabled: false}
    providers: {kubernetesIngress: {publishedService: {enabled: false}}}
    ports: {web: {hostPort: 80}, websecure: {hostPort: 443}}
