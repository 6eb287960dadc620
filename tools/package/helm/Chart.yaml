apiVersion: v2
name: quoring
description: A durable, Redis-compatible in-memory database
type: application
version: 0.7.0-dev
appVersion: 0.7.0-dev
keywords: [redis, database, raft]
