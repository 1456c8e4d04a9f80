package peering

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"causeway/clustermesh/internal/nodelink"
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
			RegisterFlowsServer(g, flowRejecter{flows: flows})
			api(g)
		},
		RegisterNode: func(g grpc.ServiceRegistrar) {
			RegisterFlowsServer(g, flowServer{flows: flows})
			node(g)
		},
	}
}

// services returns the peering API, which needs the CA key.
func (v *server) services(pairing PairingServer) services {
	return func(g grpc.ServiceRegistrar) {
		RegisterPeeringServer(g, v)
		RegisterPairingServer(g, pairing)
		RegisterControlServer(g, controlServer{v: v})
		RegisterPathsServer(g, pathsServer{v: v})
		RegisterMergesServer(g, mergesServer{v: v})
		RegisterPathChangesServer(g, pathChangeServer{v: v, paths: v.paths})
	}
}

// nodeServices returns the services of an agent's node server.
func nodeServices(s *Service, local *localCluster) services {
	if s.Node == nil {
		return noServices
	}
	return func(g grpc.ServiceRegistrar) {
		RegisterPeeringServer(g, nodePeering{v: s.api})
		RegisterLocalServer(g, agentMethods(local, s.auth, s.client, s.Decisions))
		RegisterEgressServer(g, egressServer{cfg: &s.Config})
	}
}

// nodePeering is the part of the peering API that needs no CA key.
type nodePeering struct {
	UnimplementedPeeringServer
	v *server
}

func (n nodePeering) Report(ctx context.Context, req *ReportRequest) (*ReportResponse, error) {
	return n.v.Report(ctx, req)
}

func (n nodePeering) Policy(ctx context.Context, req *PolicyMessage) (*PolicyMessage, error) {
	return n.v.Policy(ctx, req)
}

func (n nodePeering) Verify(req *VerifyRequest, stream grpc.ServerStreamingServer[VerifyEvent]) error {
	return n.v.Verify(req, stream)
}
