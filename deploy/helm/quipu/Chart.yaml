apiVersion: v2
name: quipu
description: A Quipu cluster of replicated masters and stateless workers
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.29.0-0"
