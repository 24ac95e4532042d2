apiVersion: v2
name: gitea
description: Gitea and PostgreSQL for the cluster tests. Names and values match those of the upstream chart.
version: 1.0.0
