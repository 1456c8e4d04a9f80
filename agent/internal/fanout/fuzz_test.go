package fanout

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/observe/flow"
)

func FuzzPeerResponse(f *testing.F) {
	const record = `{"record":{"time":"2025-01-01T00:00:00Z","node":"west/n1","verdict":%q,"protocol":"TCP",
"source":{"ip":"10.2.0.1","identity":131328,"cluster":"west","pod":"a","labels":{"app":"a"}},
"destination":{"ip":"10.1.0.1","port":80,"identity":65792,"cluster":"east"},%s}}`
	seeds := []string{
		fmt.Sprintf(record, flow.Forwarded, `"kind":"request","request":{"method":"GET","path":"/a?b","status":200}`),
		fmt.Sprintf(record, flow.Dropped, `"kind":"dns","dns":{"query":"a.","ips":["::1"]},"policies":[{"name":"p"}]`),
		`{"edge":{"from":{"cluster":"west","workload":"a"},"to":{"cluster":"east"},"egress":{"requests":3}}}`,
		`{"nodes":[{"node":"west/n1","error":"down"}]}`, `{"lost":{"node":"n1","count":3}}`,
	}
	ownerOf := func(name string, id identity.ClusterID, pods string) owner {
		return owner{reader{name, id}, []netip.Prefix{netip.MustParsePrefix(pods)}, func() map[netip.Addr]bool { return nil }}
	}
	east := ownerOf("east", 1, "10.1.0.0/16")
	west := ownerOf("west", 2, "10.2.0.0/16")
	control := regexp.MustCompile(`[^\\]\\([nrt]|u00[01])`)
	fuzzdoc.Run(f, seeds, func(t *testing.T, item []byte) {
		accepted := false
		for _, op := range []operation{observe, graph} {
			m, err := decode(item)
			if err != nil {
				break
			}
			v, _ := newValidator(request{Operation: op}, nil, east, west, func(m message) error {
				accepted = accepted || m.Lost == nil || m.Lost.Where != inValidation
				out, err := json.Marshal(m)
				if err != nil || control.Match(out) || (m.Record != nil && !strings.HasPrefix(m.Record.Node, "west/")) {
					t.Errorf("passed on %s: %v", out, err)
				}
				return nil
			})
			_ = v.accept(m)
		}
		if !accepted && slices.Contains(seeds, string(item)) {
			t.Error("a seed is rejected")
		}
	})
}

func FuzzPeerRequest(f *testing.F) {
	m := New(Config{Peers: func() []records.Peer {
		return []records.Peer{{Cluster: identity.ClusterInfo{Name: "west", ID: 2}}}
	}})
	fuzzdoc.Run(f, []string{
		`{"operation":"observe","query":{"last":3,"include":[{"paths":["^/a"]}]},"aliases":[{}]}`,
		`{"operation":"graph","window":60,"node":"","for":{"name":"north","id":3}}`, `{"operation":"nodes"}`,
	}, func(t *testing.T, data []byte) {
		if req, err := m.readRequest("west", data); err == nil && (req.For != reader{"west", 2} || req.Node != "") {
			t.Errorf("west reads as %+v", req)
		}
	})
}
