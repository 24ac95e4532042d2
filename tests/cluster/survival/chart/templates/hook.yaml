{{- if .Values.upgradeSeconds }}
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
  annotations: {helm.sh/hook: post-upgrade, helm.sh/hook-delete-policy: hook-succeeded}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: migrate
          image: {{ .Values.global.imageRegistry }}/gitea:1
          args: [-c, sleep {{ .Values.upgradeSeconds }}]
{{- end }}
