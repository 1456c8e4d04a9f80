package exchange

import (
	"testing"

	"causeway/lb/outcome"
)

func TestDenialMarkHidesNoServerError(t *testing.T) {
	for _, c := range []struct {
		status, grpc int
		want         outcome.Failure
	}{
		{403, -1, outcome.FailureDenied},
		{200, 7, outcome.FailureDenied},
		{200, 14, outcome.FailureGRPC},
		{403, 14, outcome.FailureGRPC},
		{503, 7, outcome.FailureHTTP},
	} {
		r := Record{Status: c.status, GRPC: c.grpc, DeniedAtBackend: true}
		if got := outcome.RequestFailure(r.Status, r.GRPC, r.Cause()); got != c.want {
			t.Errorf("status %d with gRPC's %d is %q, want %q", c.status, c.grpc, got, c.want)
		}
	}
}
