apiVersion: v2
name: ottla
description: A replicated log that speaks Kafka's protocol
type: application
version: 0.6.0
appVersion: "0.6.0"
