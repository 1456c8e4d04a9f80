package peering

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/internal/endpointcheck"
)

func TestRewordedRefusalKeepsItsCode(t *testing.T) {
	for _, code := range []rpc.Refusal_Code{rpc.Refusal_NO_CODE, rpc.Refusal_KEYS_DIFFER, rpc.Refusal_NOT_INTRODUCED} {
		err := rpc.WithCode(code, errors.New("reworded"))
		for _, cluster := range []string{"north", "west", "east"} {
			got := rpc.RefusalCode(err)
			if got != code {
				t.Errorf("in %s: got %v, want %v", cluster, got, code)
			}

			sent := rpc.Reject(codes.Aborted, rpc.Refusal_UNKNOWN, "%s", err)
			err = fmt.Errorf("relayed: %w", rpc.FromPeer(cluster, sent))
		}
	}
}

func TestRewordedCheckKeepsItsCode(t *testing.T) {
	silent := peercheck.Check{
		Detail: "reworded", Code: peercheck.CodeOf(fmt.Errorf("dial: %w", endpointcheck.ErrNoResponse)),
	}
	refused := peercheck.Check{Detail: "reworded", Code: peercheck.CodeOf(fmt.Errorf("dial: %w", syscall.ECONNREFUSED))}
	if !silent.TimedOut() || silent.Refused() || !refused.Refused() || refused.TimedOut() {
		t.Errorf("got %+v and %+v", silent, refused)
	}
}
