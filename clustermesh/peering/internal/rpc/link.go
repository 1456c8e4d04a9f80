// Package rpc is the gRPC protocol of the peering port: the generated messages and
// services, and how a rejection travels from one cluster to another. See
// docs/develop/formats.md.
package rpc

import "causeway/clustermesh/internal/nodelink"

// Link is a connection to a node of another cluster.
type Link struct {
	PeeringClient
	*nodelink.Conn
}

func NewLink(conn *nodelink.Conn, err error) (*Link, error) {
	if err != nil {
		return nil, err
	}
	return &Link{NewPeeringClient(conn.GRPC), conn}, nil
}
