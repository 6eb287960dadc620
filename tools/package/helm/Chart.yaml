apiVersion: v2
name: quoring
description: A durable, Redis-compatible in-memory database
type: application
version: 0.3.0
appVersion: 0.3.0
keywords: [redis, database, raft]
