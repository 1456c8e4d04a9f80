// Package server is the embedded etcd that "clustermesh kvstore" runs. To etcd it adds
// limits for peers, filtered reads, confined writes, and the replacement of members.
//
// Most of its tests are in package etcd, because they use that client against a real
// server process.
package server
