apiVersion: v2
name: howdah
description: PostgreSQL with automatic failover, without an operator
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.29.0-0"
