package workloads

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// onlyPodsThatAsk returns the interceptors of the TCP endpoint at a port. Every pod can reach
// it, and one that forwards requests could be made to fetch its key for somebody else.
//
// They reject calls and not connections, so that the client learns why.
func (s *Server) onlyPodsThatAsk(port uint16) []grpc.ServerOption {
	unary := func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		if err := s.checkAsks(callerOf(ctx), port); err != nil {
			return nil, err
		}
		return handle(ctx, request)
	}
	stream := func(service any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
		if err := s.checkAsks(callerOf(stream.Context()), port); err != nil {
			return err
		}
		return handle(service, stream)
	}
	return []grpc.ServerOption{grpc.UnaryInterceptor(unary), grpc.StreamInterceptor(stream)}
}

// checkAsks returns a gRPC status unless a pod may use the TCP endpoint.
func (s *Server) checkAsks(p *pod, port uint16) error {
	// Only pods that are not Kubernetes' have their service account here, and they have no spec.
	if s.cfg.NamesEndpoint == nil || p.ServiceAccount != "" {
		return nil
	}

	names, known := s.cfg.NamesEndpoint(p.Namespace, p.Name, p.UID, port)
	switch {
	case names:
		return nil
	case known:
		return status.Errorf(codes.PermissionDenied, "the spec of pod %s/%s does not name this endpoint: "+
			"set SPIFFE_ENDPOINT_SOCKET to tcp://$(HOST_IP):%d in a container's env, "+
			"or mount the workload identity volume", p.Namespace, p.Name, port)
	case s.hasCredential(p): // An earlier agent has served it. That must outlast an outage of the API server.
		return nil
	}
	return status.Error(codes.Unavailable, "the agent has not read this pod's spec from the API server yet")
}

func (s *Server) hasCredential(p *pod) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return p.credential != nil
}
