package services

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/agent/internal/boundary"
	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/lb"
)

// boundedNode is a node whose tables have only west's Service, as after a loss of etcd.
type boundedNode struct {
	*Declarer
	memory boundary.Memory
	stop   context.CancelFunc
}

func startBoundedNode(t *testing.T, store kvstore.Store, file string) *boundedNode {
	n := &boundedNode{Declarer: newServices(t, store)}
	n.Boundaries = boundary.NewDecisions(boundary.DecisionsConfig{
		Cluster: "east", File: file, Tables: n.Tables, Store: store, Memory: &n.memory, Changed: func() {},
		Log: slog.New(slog.DiscardHandler),
	})

	var ctx context.Context
	ctx, n.stop = context.WithCancel(t.Context())
	go n.Boundaries.Run(ctx)
	go n.Boundaries.Adopt(ctx)
	return n
}

func (n *boundedNode) expect(t *testing.T, when string, selector lb.ClusterSelector, problem string) {
	t.Helper()
	time.Sleep(time.Minute)

	west := tabletest.Shop("west", 2, "100.64.128.9")
	if got := n.memory.Selector(west.Name, &lb.ServiceView{Self: "east", Declared: []lb.Service{west}}); got != selector {
		t.Errorf("%s, the boundary is %q, want %q", when, got, selector)
	}

	problems := n.Boundaries.Problems()
	if (problem == "") != (len(problems) == 0) || (problem != "" && !strings.Contains(problems[0].Message(), problem)) {
		t.Errorf("%s, the problems are %v, want %q", when, problems, problem)
	}
}

func TestABoundaryOutlivesEtcd(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := fake.NewMemory()
		file := filepath.Join(t.TempDir(), "first.json")
		first := startBoundedNode(t, store, file)
		bounded := strings.Replace(string(shopManifest("")), "annotations: {", `annotations: {causeway.io/only-clusters: "area=eu", `, 1)
		if _, err := first.Change(t.Context(), []byte(bounded), false, false); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)

		first.stop()
		store.Wipe()
		first = startBoundedNode(t, store, file)
		second := startBoundedNode(t, store, filepath.Join(t.TempDir(), "second.json"))
		second.expect(t, "on a node that joins after the loss", "area=eu", "apply the Service again")

		if _, err := second.Change(t.Context(), shopManifest(""), false, false); err != nil {
			t.Fatal(err)
		}
		first.expect(t, "after an apply without it", "", "")
	})
}

func TestLostBoundariesCloseThePeersServices(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := fake.NewMemory()
		file := filepath.Join(t.TempDir(), "boundaries.json")
		stored := tabletest.Shop("east", 1, "100.64.64.1", func(s *lb.Service) {
			s.Annotations = map[string]string{lb.AnnotationOnlyClusters: "area=eu"}
		})
		n := startBoundedNode(t, store, file)
		tabletest.Put(t, n.Tables, n.Tables.Services, stored)
		n.expect(t, "with a Service that no command has recorded", "area=eu", "")

		n.stop()
		store.Wipe()
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}
		n = startBoundedNode(t, store, file)
		n.expect(t, "without any copy", lb.NoClusters, "have both lost")

		tabletest.Put(t, n.Tables, n.Tables.Services, stored)
		n.expect(t, "after a restore", "area=eu", "")
	})
}

func TestOnlyAStoredServiceBringsBackALiftedBoundary(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := fake.NewMemory()
		n := startBoundedNode(t, store, filepath.Join(t.TempDir(), "boundaries.json"))
		service := tabletest.Shop("east", 1, "100.64.64.1")
		for _, selector := range []lb.ClusterSelector{"area=eu", ""} {
			if err := n.Boundaries.Record(t.Context(), map[lb.Name]lb.ClusterSelector{service.Name: selector}); err != nil {
				t.Fatal(err)
			}
		}

		service.Annotations = map[string]string{lb.AnnotationOnlyClusters: "area=eu"}
		tabletest.Put(t, n.Tables, n.Tables.Services, service)
		n.expect(t, "while the tables lag", "", "")

		service.Annotations = map[string]string{lb.AnnotationOnlyClusters: "area=uk"}
		if err := store.Put(t.Context(), lb.ServiceKey("east", service.Name), lb.EncodeService(service)); err != nil {
			t.Fatal(err)
		}
		tabletest.Put(t, n.Tables, n.Tables.Services, service)
		n.expect(t, "after a restore", "area=uk", "")
	})
}
