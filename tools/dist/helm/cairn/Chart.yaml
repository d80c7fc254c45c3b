# SPDX-License-Identifier: Apache-2.0
apiVersion: v2
name: cairn
description: A key-value store with the API of etcd, whose members look after themselves
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.26.0-0"
