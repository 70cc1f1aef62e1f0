// Package kubernetes pins the modules that the storage tests of Kubernetes' API server need.
// tests/clients/etcd/run compiles those tests in this module, and runs them against gateways.
package kubernetes

import (
	_ "k8s.io/apiserver/pkg/storage/etcd3"
	_ "k8s.io/apiserver/pkg/storage/etcd3/testserver"
)
