global:
  imageRegistry: hepto.test
image:
  fullOverride: ""
gitea:
  admin: {username: "", password: ""}
  config: {APP_NAME: Gitea}
