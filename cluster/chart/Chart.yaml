apiVersion: v2
name: quipu
description: A replicated event log that speaks Kafka
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.28.0-0"
