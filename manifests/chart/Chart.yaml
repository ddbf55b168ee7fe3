apiVersion: v2
name: mesh-tracer
description: Explains why connections to pod IPs fail in an Istio mesh
type: application
version: 0.2.0
appVersion: 0.2.0
