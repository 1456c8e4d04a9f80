package peering

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/egress"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/identity"
	"causeway/kvstore"
)

// This file connects the gRPC services to the servers of the peering port.

// services registers gRPC services.
type services = func(grpc.ServiceRegistrar)

func noServices(grpc.ServiceRegistrar) {}

// newPort returns the server of the peering port. Besides flows, it serves api to
// any client, and node to the clients that the node server admits.
func newPort(s *Service, api, node services) *nodelink.Server {
	flows := nodelink.FlowServer{Auth: s.auth, Answer: s.AnswerFlows}
	return &nodelink.Server{
		Auth: s.auth, ServeEtcdProxy: s.ServeEtcdProxy, Log: s.Log,
		// Store.Status takes seconds to notice a partition.
		Ready: func(ctx context.Context) bool {
			_, err := s.Store.Get(ctx, identity.HeartbeatKey)
			return err == nil || errors.Is(err, kvstore.ErrNotFound)
		},
		RegisterFront: func(g grpc.ServiceRegistrar) {
			rpc.RegisterFlowsServer(g, flowRejecter{flows: flows})
			api(g)
		},
		RegisterNode: func(g grpc.ServiceRegistrar) {
			rpc.RegisterFlowsServer(g, flowServer{flows: flows})
			node(g)
		},
	}
}

// services returns the peering API, which needs the CA key.
func (v *server) services(pairing rpc.PairingServer) services {
	return func(g grpc.ServiceRegistrar) {
		rpc.RegisterPeeringServer(g, v)
		rpc.RegisterPairingServer(g, pairing)
		rpc.RegisterControlServer(g, controlServer{v: v})
		rpc.RegisterPathsServer(g, pathsServer{v: v})
		rpc.RegisterMergesServer(g, mergesServer{v: v})
		rpc.RegisterPathChangesServer(g, pathChangeServer{v: v, paths: v.paths})
	}
}

// nodeServices returns the services of an agent's node server.
func nodeServices(s *Service, local *localCluster) services {
	if s.Node == nil {
		return noServices
	}
	return func(g grpc.ServiceRegistrar) {
		rpc.RegisterPeeringServer(g, nodePeering{v: s.api})
		rpc.RegisterLocalServer(g, agentMethods(local, s.auth, s.client, s.Decisions))
		rpc.RegisterEgressServer(g, egress.Server{DialTransit: s.DialTransit})
	}
}

// nodePeering is the part of the peering API that needs no CA key.
type nodePeering struct {
	rpc.UnimplementedPeeringServer
	v *server
}

func (n nodePeering) Report(ctx context.Context, req *rpc.ReportRequest) (*rpc.ReportResponse, error) {
	return n.v.Report(ctx, req)
}

func (n nodePeering) Policy(ctx context.Context, req *rpc.PolicyMessage) (*rpc.PolicyMessage, error) {
	return n.v.Policy(ctx, req)
}

func (n nodePeering) Verify(req *rpc.VerifyRequest, stream grpc.ServerStreamingServer[rpc.VerifyEvent]) error {
	return n.v.Verify(req, stream)
}
