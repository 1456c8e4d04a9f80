# Generated from k8s/install by go generate. Change it there.
apiVersion: v2
name: causeway
description: Multi-cluster networking for Kubernetes, built on eBPF and WireGuard
type: application
version: 0.7.0-dev
# The tag of the default image. A release has its own version here.
appVersion: dev
kubeVersion: ">=1.28.0-0"
