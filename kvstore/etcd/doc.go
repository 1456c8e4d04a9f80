// Package etcd is the client of a cluster's etcd. It implements the interface of kvstore
// (etcd.go), and manages etcd's users and roles (access.go). The nodes of a cluster share
// their watches on a peer's etcd (shared.go, proxy.go).
//
// It passes the same contract test as package fake (contract_test.go). Package server has
// the embedded etcd.
package etcd
