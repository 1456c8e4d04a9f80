package fanout

import (
	"context"
	"encoding/binary"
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
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/overview/incident"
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
		`{"operation":"status","refresh":true}`, `{"operation":"services","onlyService":"a","digests":"AAAAAAAAAAA="}`,
	}, func(t *testing.T, data []byte) {
		if req, err := m.readRequest("west", data); err == nil && (req.For != reader{"west", 2} || req.Node != "") {
			t.Errorf("west reads as %+v", req)
		}
	})
}

// cannedNode is a Transport to a node that answers each poll with one document.
type cannedNode struct {
	Transport
	document []byte
}

func (n cannedNode) AskNodeFlows(_ context.Context, _ string, _ []byte, receive func([]byte) error) error {
	for part := range slices.Chunk(n.document, documentPart) {
		item, _ := json.Marshal(message{Part: part}) // Bytes always encode.
		if err := receive(item); err != nil {
			return err
		}
	}
	return nil
}

// meshWithCannedNode returns the Mesh of east/node1, which has a problem and a view of its own.
func meshWithCannedNode(document []byte) *Mesh {
	cfg := Config{
		Self:      identity.NodeName{Cluster: "east", Node: "node1"},
		Nodes:     func(string) []Node { return []Node{{Name: "node2"}} },
		Transport: func() Transport { return cannedNode{document: document} },
	}
	reporting(diskFull)(&cfg, nil)
	serving(sharesOf("cart", "east"))(&cfg, nil)
	return New(cfg)
}

// FuzzPolledStatus checks that a node's answer cannot fail the poll, make the cluster healthy, or
// count as that of several nodes.
func FuzzPolledStatus(f *testing.F) {
	status := &api.Status{
		Cluster: "east", Node: "node2", Peers: []api.Peer{{Name: "west", State: api.PeerUnknown}},
		Services: []api.Event{{Kind: api.EventFailover, Service: "shop/cart", To: []string{"west"}}},
	}
	status.AddProblems(diskFull, lossy)
	findings, err := json.Marshal(incident.FindingsOf(status))
	must(f, err)

	fuzzdoc.Run(f, []string{
		string(findings), `{"answered":{"count":9},"silent":[{"node":"east/node1"}],"older":["east/node3"]}`, "{",
	}, func(t *testing.T, document []byte) {
		s, err := meshWithCannedNode(document).Status(t.Context())
		must(t, err)

		if s.OK {
			t.Error("this node's problem is hidden")
		}
		if all := s.Findings; all.Answered.Count+len(all.Silent) != 2 || len(all.Older) > 0 {
			t.Errorf("the two nodes are counted as %+v", all)
		}
	})
}

// FuzzPolledViews checks that a node's answer cannot fail the poll, or speak for another node.
func FuzzPolledViews(f *testing.F) {
	own := sharesOf("cart", "east")
	other := sharesOf("cart", "west")
	other.Nodes = api.OneNode("east/node3")
	differing, err := json.Marshal(difference{Lacks: []int{0, -1, 7}, Has: []api.ServiceView{other}})
	must(f, err)

	fuzzdoc.Run(f, []string{string(differing), "{}", "["}, func(t *testing.T, document []byte) {
		views, err := meshWithCannedNode(document).ServiceViews(t.Context(), "")
		must(t, err)

		services := []api.Service{{}}
		services[0].Name = own.Port.Service
		views.Apply(services)

		if len(services[0].Views) == 0 {
			t.Error("the Service has no views")
		}
		for _, view := range services[0].Views {
			for _, name := range view.Nodes.Names {
				if name != "east/node1" && name != "east/node2" {
					t.Errorf("%s is said to have the view %+v", name, view)
				}
			}
		}
	})
}

// FuzzDigests checks that the difference from another node's digests is exact.
func FuzzDigests(f *testing.F) {
	own := binary.BigEndian.AppendUint64(nil, digestOf(sharesOf("cart", "east")))
	for _, seed := range [][]byte{nil, own, own[1:], slices.Concat(make([]byte, digestSize), own, own)} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, digests []byte) {
		d, err := meshWithCannedNode(nil).differenceFrom(t.Context(), "", digests)
		if (err == nil) != (len(digests)%digestSize == 0) {
			t.Fatalf("%d bytes: %v", len(digests), err)
		}
		if err != nil {
			return
		}

		var lacks []int
		has := 1
		for i, digest := range slices.Collect(slices.Chunk(digests, digestSize)) {
			if slices.Equal(digest, own) {
				has = 0
			} else {
				lacks = append(lacks, i)
			}
		}
		if !slices.Equal(d.Lacks, lacks) || len(d.Has) != has {
			t.Errorf("the difference is %+v, want %v and %d views", d, lacks, has)
		}
	})
}
