apiVersion: v2
name: quorate
description: A Raft-based key-value store for etcd, ZooKeeper and Consul clients
type: application
version: 0.4.0
appVersion: 0.4.0
