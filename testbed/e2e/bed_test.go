package e2e

import (
	"bytes"
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/bedtest"
)

// Ports of the Service shop and of its backends.
const shopPort, backendPort = 80, 8080

var dirs = bedtest.Dirs{Clean: testbed.Clean, Leftovers: testbed.Leftovers, RealBinary: true}

// mustUp starts a test-bed that ends with the test. By default it has two
// clusters of two nodes, which run the current source.
func mustUp(t *testing.T, o testbed.Options) *testbed.Bed {
	t.Helper()
	b := startBed(t, o)
	bedtest.KeepLogs(t, b.Dir())
	return b
}

// startBed is mustUp that keeps no logs.
func startBed(t *testing.T, o testbed.Options) *testbed.Bed {
	t.Helper()
	testenv.Bed(t)
	var err error
	if o.Binary == "" {
		if o.Binary, err = realBinary(); err != nil {
			t.Fatal(err)
		}
	}
	if len(o.Clusters) == 0 {
		o.Clusters = []string{"east", "west"}
	}
	o.Nodes = cmp.Or(o.Nodes, 2)
	if o.Kubernetes {
		needKubernetes(t)
		o.Timeout = cmp.Or(o.Timeout, kubernetesUpWait)
		reserveKubernetes(t, len(o.Clusters), o.Nodes)
	}
	if o.Dir == "" {
		o.Dir = dirs.New(t)
	}
	b, err := testbed.Up(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// needKubernetes declares the requirements of a Kubernetes test-bed. Its pods
// run the host's tools.
func needKubernetes(t *testing.T) {
	t.Helper()
	testenv.Bed(t)
	testenv.Tools(t, "curl", "ip", "nft", "socat", "nc", "nslookup")
}

func clusterOf(s *testbed.State, name string) (*testbed.ClusterState, error) {
	i := slices.IndexFunc(s.Clusters, func(c testbed.ClusterState) bool { return c.Name == name })
	if i < 0 {
		return nil, fmt.Errorf("the test-bed has no cluster %q", name)
	}
	return &s.Clusters[i], nil
}

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

func mustState(t *testing.T, b *testbed.Bed) *testbed.State {
	t.Helper()
	s, err := b.State()
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// run returns the output and exit code of a command on a node or in a pod.
func run(t *testing.T, b *testbed.Bed, target string, argv ...string) (string, int) {
	t.Helper()
	at, err := testbed.ParseTarget(target)
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	code, err := b.Exec(t.Context(), at, argv, testbed.Stdio{Out: &out, Err: &out})
	if err != nil {
		t.Fatalf("%s: %v: %v\n%s", target, argv, err, out.String())
	}
	return out.String(), code
}
