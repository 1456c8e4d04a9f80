package e2e

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/releases"
	recorded "causeway/testbed/sim/history"
)

// bedWorld is a test-bed as a history.World. The steps must be in east.
type bedWorld struct {
	*mesh
	clients map[recorded.Node]*api.Client
	// pods has the IP of each node's pod, by namespace.
	pods map[recorded.Node]map[string]netip.Addr
	// programs has the binary of each node's next agent.
	programs map[recorded.Node]string
	current  string
	etcdDown bool
}

func newBedWorld(t *testing.T, previous bool) *bedWorld {
	testenv.Bed(t)
	current, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	o := testbed.Options{Clusters: recorded.Clusters, Nodes: 2, Binary: current}
	if previous {
		o.Binary = releases.Program(t, releases.Latest)
	}

	w := &bedWorld{
		mesh: &mesh{T: t, bed: mustUp(t, o)}, current: current, clients: map[recorded.Node]*api.Client{},
		pods: map[recorded.Node]map[string]netip.Addr{}, programs: map[recorded.Node]string{},
	}
	for _, cluster := range recorded.Clusters {
		for _, n := range w.Nodes(cluster) {
			w.clients[n] = w.bed.Client(n.Cluster, n.Name)
			t.Cleanup(w.clients[n].Close)
			w.programs[n] = o.Binary
			w.startPods(n)
		}
	}
	return w
}

func (w *bedWorld) startPods(n recorded.Node) {
	w.pods[n] = map[string]netip.Addr{}
	for _, namespace := range recorded.Namespaces {
		name := namespace + "-" + n.Name
		w.pods[n][namespace] = w.pod(testbed.PodSpec{
			Cluster: n.Cluster, Node: n.Name, Namespace: namespace, Name: name, Labels: map[string]string{"app": "web"},
			ReadyPort: 8080, Command: []string{"clustermesh", "testbed", "serve", "--name", name, "--listen", ":8080"},
		}).Address
	}
	if n.Cluster == "east" {
		w.pod(testbed.PodSpec{Cluster: n.Cluster, Node: n.Name, Name: "client-" + n.Name, Command: []string{"sleep", "infinity"}})
	}
}

func (w *bedWorld) Kubernetes(string) bool               { return false }
func (w *bedWorld) Nodes(cluster string) []recorded.Node { return recorded.NodesOf(cluster) }
func (w *bedWorld) Client(n recorded.Node) *api.Client   { return w.clients[n] }
func (w *bedWorld) StateDir(n recorded.Node) string      { return w.stateFile(n.Cluster, n.Name) }
func (w *bedWorld) PowerOff(recorded.Node)               { w.Fatal("reboots are not replayed") }
func (w *bedWorld) FillDisk(recorded.Node, bool)         { w.Fatal("full disks are not replayed") }
func (w *bedWorld) ReplacePods(recorded.Node)            { w.Fatal("replaced pods are not replayed") }
func (w *bedWorld) Slow(recorded.Node, string)           { w.Fatal("slow reconcilers are not replayed") }
func (w *bedWorld) StallSlices(string, bool)             { w.Fatal("stale EndpointSlices are not replayed") }

func (w *bedWorld) SetExtraPod(recorded.Node, string, bool) bool { return false }

func (w *bedWorld) SetRelease(n recorded.Node, previous bool) {
	w.programs[n] = w.current
	if previous {
		w.programs[n] = releases.Program(w.T, releases.Latest)
	}
}

func (w *bedWorld) KillAgent(n recorded.Node) {
	w.kill(testbed.Victim{Kind: "agent", Cluster: n.Cluster, Node: n.Name})
}

// StartAgent also decides the release of etcd's next start.
func (w *bedWorld) StartAgent(n recorded.Node, skew time.Duration) error {
	if skew != 0 {
		w.Fatal("clock skew is not replayed")
	}
	installed := w.bed.Internals().Binary()
	w.inject(errors.Join(host.PlaceProgram(w.programs[n], installed+".new"), os.Rename(installed+".new", installed)))

	_, err := w.bed.Internals().LaunchAgent(w.Context(), mustState(w.T, w.bed), n.Cluster, n.Name)
	w.inject(err)
	w.eventually("the agent responds", func() string {
		if _, err := w.clients[n].Status(w.Context()); err != nil {
			return err.Error()
		}
		return ""
	})
	return nil
}

func (w *bedWorld) Cut(n recorded.Node, cut bool) {
	if cut {
		w.inject(w.bed.Partition(w.Context(), testbed.Partition{A: n.String(), B: n.Cluster + "/kvstore", Loss: 100}))
	} else {
		w.inject(w.bed.Heal(w.Context(), n.String(), n.Cluster+"/kvstore"))
	}
}

func (w *bedWorld) SetEtcd(cluster string, up bool) {
	w.etcdDown = !up
	if up {
		w.start(testbed.Victim{Kind: "kvstore", Cluster: cluster})
	} else {
		w.kill(testbed.Victim{Kind: "kvstore", Cluster: cluster})
	}
}

// withoutEtcd runs a script on etcd's data directory, $1, and its snapshot, $2.
func (w *bedWorld) withoutEtcd(cluster, script string) {
	if !w.etcdDown {
		w.SetEtcd(cluster, false)
		defer w.SetEtcd(cluster, true)
	}
	data := w.bed.Internals().Path(cluster, "kvstore", "data")
	w.inject(exec.Command("sh", "-ec", script, "sh", data, data+".snapshot").Run())
}

func (w *bedWorld) WipeEtcd(cluster string) { w.withoutEtcd(cluster, `rm -r "$1"`) }
func (w *bedWorld) SnapshotEtcd(cluster string) {
	w.withoutEtcd(cluster, `rm -rf "$2"; cp -a "$1" "$2"`)
}
func (w *bedWorld) RevertEtcd(cluster string) { w.withoutEtcd(cluster, `rm -r "$1"; cp -a "$2" "$1"`) }

// Wait returns once the nodes have reached etcd and done is true, or after a minute more than d.
func (w *bedWorld) Wait(d time.Duration, done func() bool) {
	if d == 0 {
		return
	}
	for deadline := time.Now().Add(d + time.Minute); time.Now().Before(deadline); {
		if w.reachEtcd() && done() {
			return
		}
		wait.Sleep(w.Context(), 200*time.Millisecond)
	}
}

// reachEtcd reports whether east's running agents have read its etcd, if that is up.
func (w *bedWorld) reachEtcd() bool {
	for _, n := range w.Nodes("east") {
		s, err := w.clients[n].Status(w.Context())
		if err == nil && !w.etcdDown && (!s.Stores[0].Connected || !s.Stores[0].Synced) {
			return false
		}
	}
	return true
}

func (w *bedWorld) Observe(n recorded.Node) recorded.Observation {
	ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
	defer cancel()
	seen := recorded.Observation{Facts: map[recorded.Fact]recorded.Value{}, Backends: map[string][]string{}}
	add := func(kind recorded.Kind, of string, v recorded.Value) {
		seen.Facts[recorded.Fact{Kind: kind, Of: of}] |= v
	}

	status, err := w.clients[n].Status(ctx)
	w.inject(err)
	add(recorded.Drain, "", recorded.Open)
	for _, d := range status.Drained {
		if d.Cluster == n.Cluster {
			seen.Facts[recorded.Fact{Kind: recorded.Drain}] = recorded.Closed
		}
	}
	for _, p := range status.Peers {
		add(recorded.Link, p.Name, recorded.OpenIf(p.State != "left"))
		add(recorded.Export, p.Name, recorded.NamespaceBits(p.Scope.Export.Has))
	}

	services, err := w.clients[n].Services(ctx)
	w.inject(err)
	for _, s := range services {
		namespace := s.Name.Namespace
		for _, b := range s.Backends {
			seen.Backends[namespace] = append(seen.Backends[namespace], b.Cluster+"/"+b.Node)
		}
		slices.Sort(seen.Backends[namespace])
		for _, f := range s.Frontends {
			if f.Cluster == n.Cluster {
				add(recorded.Control, namespace, recorded.OpenIf(!f.Restricted || w.responds(n, f.Address, "80")))
			}
		}
	}
	if n.Cluster != "east" {
		return seen
	}

	for namespace, pod := range w.pods[n] {
		// A password closes the pod's port too. Only a policy drops the packets to another one.
		open := w.responds(n, pod, "8080") || w.curl(n, pod, "8081") == curlRefused
		add(recorded.Policy, namespace, recorded.OpenIf(open))
	}
	if policies, err := w.clients[n].PolicyStatus(ctx); err == nil {
		for _, peer := range recorded.Clusters[1:] {
			add(recorded.Consent, peer, recorded.OpenIf(slices.Contains(policies.Accepted, peer)))
		}
	}
	return seen
}

// responds reports whether a node's client gets a page without credentials.
func (w *bedWorld) responds(n recorded.Node, ip netip.Addr, port string) bool {
	return w.curl(n, ip, port) == 0
}

// curlRefused is curl's exit code for a connection that is refused.
const curlRefused = 7

// curl returns the exit code of a request from a node's client.
func (w *bedWorld) curl(n recorded.Node, ip netip.Addr, port string) int {
	_, code := run(w.T, w.bed, n.Cluster+"/pod:client-"+n.Name,
		"curl", "-sf", "--noproxy", "*", "--connect-timeout", "0.5", "-m", "5", "http://"+ip.String()+":"+port)
	return code
}
