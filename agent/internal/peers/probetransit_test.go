package peers

import (
	"errors"
	"strings"
	"testing"

	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/tunnel/transit"
)

func TestCauseOfAStreamThroughAHub(t *testing.T) {
	peer := records.Peer{Cluster: identity.ClusterInfo{Name: "north"}, Transit: &records.Transit{Hub: "east"}}
	if cause := streamCause(peer, transit.ErrNoOffer); !strings.Contains(cause, "disconnect north") {
		t.Errorf("a peer without a record of this cluster has the cause %q", cause)
	}
	if cause := streamCause(peer, errors.New("the hub east relays too many streams to north")); cause != "" {
		t.Errorf("the hub's failure is blamed on the peer: %s", cause)
	}
}
