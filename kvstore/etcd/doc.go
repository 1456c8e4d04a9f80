// Package etcd provides all access to a cluster's etcd. It implements the
// interface of kvstore, once for etcd (etcd.go) and
// once in memory for fault injection in tests (memory.go). It also
// contains the embedded etcd server run by "clustermesh kvstore" (server.go)
// and manages etcd users and roles (access.go). The nodes of a cluster share
// their watches on a peer's etcd (shared.go, proxy.go).
//
// Both implementations pass the same contract test (contract_test.go).
package etcd
