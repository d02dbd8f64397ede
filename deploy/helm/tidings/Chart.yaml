apiVersion: v2
name: tidings
description: One region of a Tidings BitTorrent tracker cluster
type: application
version: 0.1.0
appVersion: "0.1.0"
kubeVersion: ">=1.28.0-0"
