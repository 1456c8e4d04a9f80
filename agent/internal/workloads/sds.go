package workloads

import (
	"context"

	"github.com/spiffe/go-spiffe/v2/proto/spiffe/workload"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/agent/internal/sds"
)

// sdsUpdate gives SDS what FetchX509SVID would give the same caller.
func (s *certIssuer) sdsUpdate(ctx context.Context) (sds.Update, error) {
	// SDS has no security header, so a pod that was tricked into forwarding a
	// request to the node's port would disclose its key.
	if overTCP(ctx) {
		return sds.Update{}, status.Error(codes.PermissionDenied,
			"SDS is served only on the Unix socket: mount the workload identity volume")
	}
	p := callerOf(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.ctx.Err() != nil {
		return sds.Update{}, status.Error(codes.Unavailable, "the pod is gone, or the agent is stopping")
	}
	response, valid, err := s.svidResponse(p)
	update := sds.Update{Caller: p.Namespace + "/" + p.Name, Changed: s.mu.changed, Valid: valid}
	update.X509, _ = response.(*workload.X509SVIDResponse)
	return update, err
}
