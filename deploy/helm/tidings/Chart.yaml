apiVersion: v2
name: tidings
description: One region of a Tidings BitTorrent tracker cluster
type: application
version: 0.7.0
appVersion: "0.7.0"
kubeVersion: ">=1.30.0-0"
