global:
  imageRegistry: hepto.test
image:
  fullOverride: ""
gitea:
  admin: {username: "", password: ""}
  config: {APP_NAME: Gitea}
persistence:
  storageClass: ""
postgresql:
  walSegmentMiB: 1
  options: -c shared_buffers=16MB
