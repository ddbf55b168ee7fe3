apiVersion: v2
name: connect
description: Kafka Connect workers that advertise their pod IPs
version: 0.1.0
