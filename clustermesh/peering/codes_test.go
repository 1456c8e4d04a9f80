package peering

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"google.golang.org/grpc/codes"

	"causeway/internal/endpointcheck"
)

func TestRewordedRefusalKeepsItsCode(t *testing.T) {
	for _, code := range []Refusal_Code{Refusal_NO_CODE, Refusal_KEYS_DIFFER, Refusal_NOT_INTRODUCED} {
		err := withCode(code, errors.New("reworded"))
		for _, cluster := range []string{"north", "west", "east"} {
			got := refusalCode(err)
			if got != code {
				t.Errorf("in %s: got %v, want %v", cluster, got, code)
			}

			sent := reject(codes.Aborted, Refusal_UNKNOWN, "%s", err)
			err = fmt.Errorf("relayed: %w", fromPeer(cluster, sent))
		}
	}
}

func TestRewordedCheckKeepsItsCode(t *testing.T) {
	silent := Check{Detail: "reworded", Code: CheckCode(fmt.Errorf("dial: %w", endpointcheck.ErrNoResponse))}
	refused := Check{Detail: "reworded", Code: CheckCode(fmt.Errorf("dial: %w", syscall.ECONNREFUSED))}
	if !silent.TimedOut() || silent.Refused() || !refused.Refused() || refused.TimedOut() {
		t.Errorf("got %+v and %+v", silent, refused)
	}
}
