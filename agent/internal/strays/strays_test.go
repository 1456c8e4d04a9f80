package strays

import (
	"net"
	"net/netip"
	"slices"
	"testing"

	"causeway/identity"
)

func TestNodeThatLeftGossip(t *testing.T) {
	for name, tc := range map[string]struct {
		stops      bool
		registered identity.Node
		want       []string
	}{
		"still runs":              {want: []string{"node2"}},
		"stops":                   {stops: true},
		"registers":               {registered: identity.Node{Name: "node2"}},
		"another node has its IP": {registered: identity.Node{Name: "node3", Address: netip.MustParseAddr("127.0.0.77")}},
	} {
		t.Run(name, func(t *testing.T) {
			gossip, err := net.Listen("tcp", "127.0.0.77:0")
			if err != nil {
				t.Fatal(err)
			}
			defer gossip.Close()
			var tracker Tracker
			members := map[string]netip.AddrPort{"node2": netip.MustParseAddrPort(gossip.Addr().String())}
			if got := tracker.Update(members, nil); !slices.Equal(got, []string{"node2"}) {
				t.Fatalf("while it gossips: got %q", got)
			}
			if tc.stops {
				gossip.Close()
			}
			if got := tracker.Update(nil, []identity.Node{tc.registered}); !slices.Equal(got, tc.want) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}
