package server

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/internal/gossipapi"
	"causeway/agent/internal/kernelapi"
	"causeway/agent/internal/peerapi"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/problems"
	"causeway/agent/internal/sections"
	"causeway/agent/internal/serviceapi"
	"causeway/agent/internal/tunnelapi"
	"causeway/clustermesh"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/tunnel/host"
	"causeway/tunnel/transit"
	"causeway/tunnel/vxlan"
)

// fakeComponents implements the server's dependencies for an idle node.
type fakeComponents struct{}

func (fakeComponents) Attach() string                                   { return "tcx" }
func (fakeComponents) Drops() ([]datapath.Drop, error)                  { return nil, nil }
func (fakeComponents) Flows() ([]datapath.Flow, error)                  { return nil, nil }
func (fakeComponents) ListAddresses() ([]datapath.AddressEntry, error)  { return nil, nil }
func (fakeComponents) ListFrontends() ([]datapath.FrontendEntry, error) { return nil, nil }
func (fakeComponents) State(statedb.ReadTxn) api.Encryption             { return api.Encryption{} }
func (fakeComponents) Overview() gossip.Overview                        { return gossip.Overview{} }
func (fakeComponents) Shares(bool) map[lb.PortKey]*api.Serving          { return nil }
func (fakeComponents) Delete(context.Context, lb.Name) error {
	return api.Missing("there is no such service")
}
func (fakeComponents) Change(context.Context, []byte, bool, bool) ([]api.ServiceResult, error) {
	return nil, nil
}

func (fakeComponents) Rotate(context.Context) (identity.TunnelKey, bool, error) {
	return identity.TunnelKey{}, false, nil
}

// noPeers and noCerts return empty lists.
type noPeers struct{ peerapi.Peers }

func (noPeers) Refresh()          {}
func (noPeers) Known() []api.Peer { return []api.Peer{} }

type noCerts struct{ peerapi.Certs }

func (noCerts) List() []api.Cert { return []api.Cert{} }

// idleNode is a node that has just started. Tests may replace what its features read.
type idleNode struct {
	*Server
	Refusals *table.Refusals
	gossip   *gossipapi.API
	peers    *peerapi.API
}

func newIdleNode(t *testing.T) idleNode {
	tables := tabletest.New(t)
	refusals := table.NewRefusals()
	store := fake.NewMemory()
	node := identity.Node{Cluster: "east", ClusterID: 1, Name: "node1", Address: netip.MustParseAddr("172.29.1.11")}
	own := &peers.Channel{Cluster: "east", ID: 1, Local: true, Store: store,
		Follower: clustermesh.NewFollower(clustermesh.FollowerConfig{
			Cluster: "east", ID: 1, Self: node.NodeName(), Store: store, Tables: tables, Refusals: refusals,
			Log: slog.New(slog.DiscardHandler),
		})}
	channels := peers.NewChannels(own)

	checks := new(problems.Table)
	checks.RegisterRules(tables, refusals)
	checks.RegisterSection(problems.Stores, func(s *api.Status) problem.List { return channels.Section(s, refusals) })
	checks.Register(func() problem.List {
		return problem.List{problem.New(problem.Listen, "the port is taken"), problem.New(problem.Other, "the roof leaks")}
	})

	var idle fakeComponents
	registry := new(sections.Registry)
	n := idleNode{Refusals: refusals}
	n.Server = New(Config{
		Node: node, Version: "1", Tables: tables, Problems: checks, Sections: registry,
		RecentLog: func() []byte { return []byte("a line\n") },
	})
	n.gossip = &gossipapi.API{
		Tables: tables, Self: node.NodeName(), Overview: idle.Overview,
		Unreachable: func(map[identity.NodeName][]gossip.UnreachableNodes) []api.Unreachable { return nil },
	}
	n.peers = &peerapi.API{
		Tables: tables, Self: node.NodeName(), Channels: channels, Peers: noPeers{}, Certs: noCerts{}, Now: time.Now,
		Transit:    func() transit.Status { return transit.Status{} },
		StatesSeen: func(all []api.Peer) []time.Time { return n.Problems.PeerStatesSeen(all) },
		Returned:   func(string) time.Time { return time.Time{} },
	}
	kernel := &kernelapi.API{
		Tables: tables, Channels: channels, Datapath: idle, Device: vxlan.DefaultName,
		ConntrackDrops: func() (host.ConntrackDrops, error) { return host.ConntrackDrops{Full: 3}, nil },
		PolicyDrops:    func() ([]api.PolicyFlow, error) { return nil, nil },
	}
	tunnels := &tunnelapi.API{Tables: tables, Encryption: idle, Drops: idle.Drops}
	services := &serviceapi.API{Tables: tables, Node: node, Declarer: idle, L7: idle, Peers: noPeers{}.Known}

	n.gossip.Register(registry)
	n.peers.Register(registry)
	kernel.Register(registry)
	tunnels.Register(registry)
	services.Register(registry)
	registry.AddToBundle(func(_ context.Context, b *sections.Bundle) {
		b.AddJSON("config", map[string]string{"socket": "here"}, nil)
	})
	return n
}

func get(t *testing.T, h http.Handler, method, path string) (int, []byte) {
	t.Helper()
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(method, path, nil))
	return w.Code, w.Body.Bytes()
}

func TestStatusSaysWhatEachSourceSays(t *testing.T) {
	h := newHandler(newIdleNode(t).Server)
	_, body := get(t, h, "GET", api.PathStatus)
	var status api.Status
	if err := json.Unmarshal(body, &status); err != nil {
		t.Fatalf("%v: %s", err, body)
	}
	if status.OK || status.Cluster != "east" || status.Datapath.Attach != "tcx" ||
		!slices.Contains(status.Problems, "the roof leaks") ||
		!strings.Contains(strings.Join(status.Problems, "\n"), "etcd of cluster east: connected, but not synced yet") {
		t.Errorf("the status is %s", body)
	}
	ids := map[string]string{}
	for i, p := range status.ProblemDetails {
		ids[p.Message] = p.ID
		if p.Message != status.Problems[i] {
			t.Errorf("problem %d is %q, but its details are %+v", i, status.Problems[i], p)
		}
	}
	if len(ids) != len(status.Problems) || ids[status.Problems[0]] != problem.Etcd ||
		ids["the port is taken"] != problem.Listen ||
		ids["the roof leaks"] != problem.Other {
		t.Errorf("the IDs are %q", ids)
	}
	// Empty lists are encoded as [], not null, so that clients can iterate over
	// them.
	for _, path := range []string{
		api.PathNodes, api.PathEndpoints, api.PathIdentities, api.PathAddresses, api.PathServices, api.PathBPFLB,
		api.PathBPFAddr, api.PathPeers, api.PathCerts,
	} {
		if code, body := get(t, h, "GET", path); code != http.StatusOK || strings.TrimSpace(string(body)) != "[]" {
			t.Errorf("%s: %d %s", path, code, body)
		}
	}
	if _, body := get(t, h, "GET", api.PathBPFDrops); !strings.Contains(string(body), "conntrack is full") {
		t.Errorf("drops are %s", body)
	}
	if code, body := get(t, h, "DELETE", api.PathServices+"/default/shop"); code != http.StatusNotFound ||
		!strings.Contains(string(body), "no such service") {
		t.Errorf("a service that is not there: %d %s", code, body)
	}
	if code, body := get(t, h, "GET", "/v9/moon"); code != http.StatusNotFound ||
		!strings.Contains(string(body), "check that the CLI and agent versions match") {
		t.Errorf("a call that does not exist: %d %s", code, body)
	}
}

func TestABundleHasItAll(t *testing.T) {
	w := httptest.NewRecorder()
	newHandler(newIdleNode(t).Server).ServeHTTP(w, httptest.NewRequest("GET", api.PathBundle+"?cpuProfile=10ms", nil))
	packed, err := gzip.NewReader(w.Body)
	if err != nil {
		t.Fatal(err)
	}
	files := map[string]string{}
	for r := tar.NewReader(packed); ; {
		header, err := r.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		_, name, _ := strings.Cut(header.Name, "/")
		files[name] = string(text)
	}
	for name, want := range map[string]string{
		"README": "no private keys", "config.json": `"socket": "here"`, "status.json": "the roof leaks",
		"peers.json": "[]", "certs.json": "[]", "members.json": "{",
		"encryption.json": "{", "tables/services.json": "[]", "tables/publications.json": "{}", "maps/lb.json": "[]",
		"maps/drops.json":   "conntrack",
		"maps/summary.json": "tcx", "metrics.json": "goroutines", "goroutines.txt": "goroutine profile", "log.txt": "",
		"heap.pprof": "\x1f\x8b", "cpu.pprof": "\x1f\x8b", // gzip
	} {
		if text, ok := files[name]; !ok || !strings.Contains(text, want) {
			t.Errorf("%s: %q, want %q", name, text, want)
		}
	}
}
