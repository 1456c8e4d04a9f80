package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"causeway/agent/internal/statefile"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed/sim/history"
)

// simDisks has each node's state directory, a small tmpfs that can really fill up.
type simDisks map[history.Node]string

const simDiskSize = 1 << 20

func mountSimDisks(t *testing.T) simDisks {
	testenv.Root(t)
	disks := simDisks{}
	for _, cluster := range history.Clusters {
		for _, node := range history.NodesOf(cluster) {
			dir := t.TempDir()
			if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprint("size=", simDiskSize)); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
			disks[node] = dir
		}
	}
	return disks
}

// simWorld implements history.World and history.Traffic.
type simWorld struct {
	*simTraffic
	t        *testing.T
	history  history.History
	ctx      context.Context
	cancel   context.CancelFunc
	tasks    sync.WaitGroup
	log      *slog.Logger
	network  *simNetwork
	etcds    map[string]*simEtcd
	machines map[history.Node]*simMachine
	// apiServer is that of north.
	apiServer *simAPIServer
}

func newSimWorld(t *testing.T, disks simDisks, h history.History, verbose bool) *simWorld {
	w := &simWorld{
		simTraffic: newSimTraffic(), t: t, history: h, log: slog.New(slog.DiscardHandler), network: newSimNetwork(),
		etcds: map[string]*simEtcd{}, machines: map[history.Node]*simMachine{}, apiServer: newSimAPIServer(),
	}
	w.ctx, w.cancel = context.WithCancel(context.Background())
	if verbose {
		w.log = slog.New(slog.NewTextHandler(os.Stdout, nil))
	}

	// Fake time starts in 2000, before which no entry is plausible, and clocks may be behind.
	time.Sleep(time.Hour)

	for i, cluster := range history.Clusters {
		id := identity.ClusterID(i + 1)
		w.etcds[cluster] = newSimEtcd(w, cluster, netip.AddrFrom4([4]byte{198, 18, byte(id), 2}))
		for j, node := range h.Nodes(cluster) {
			w.emptyDir(disks[node])
			w.machines[node] = newSimMachine(w, node, id, byte(j+1), disks[node])
			w.must(w.StartAgent(node, 0))
		}
	}
	w.tasks.Go(w.expireLeases)
	w.tasks.Go(func() { w.apiServer.runSliceController(w.ctx) })
	w.tasks.Go(func() { w.apiServer.runController(w.ctx, w.etcds["north"].client(nil), w.log) })
	w.Wait(time.Second, nil)

	for i, cluster := range history.Clusters {
		joiner := history.NodesOf(history.Clusters[(i+1)%len(history.Clusters)])[0]
		w.must(history.Connect(w.ctx, w.Client(joiner), w.Client(history.NodesOf(cluster)[0])))
	}
	return w
}

func (w *simWorld) must(err error) {
	w.t.Helper()
	if err != nil {
		panic(err) // Fatal would leave the agents running in the bubble.
	}
}

func (w *simWorld) emptyDir(dir string) {
	entries, err := os.ReadDir(dir)
	w.must(err)
	for _, e := range entries {
		w.must(os.RemoveAll(filepath.Join(dir, e.Name())))
	}
}

func (w *simWorld) expireLeases() {
	const sessionTTL = 15 * time.Minute
	for wait.Sleep(w.ctx, time.Second) {
		for _, e := range w.etcds {
			e.root.ExpireOverdue(sessionTTL)
		}
	}
}

func (w *simWorld) close() {
	for _, m := range w.machines {
		m.kill()
	}
	w.cancel()
	for _, e := range w.etcds {
		e.close()
	}
	w.tasks.Wait()

	// Requests in progress end with their timeouts.
	time.Sleep(time.Hour)
}

func (w *simWorld) Nodes(cluster string) []history.Node { return w.history.Nodes(cluster) }
func (w *simWorld) Kubernetes(cluster string) bool      { return cluster == "north" }
func (w *simWorld) Client(n history.Node) *api.Client   { return w.machines[n].agent.client }
func (w *simWorld) SetRelease(history.Node, bool)       {}
func (w *simWorld) KillAgent(n history.Node)            { w.machines[n].kill() }
func (w *simWorld) PowerOff(n history.Node)             { w.machines[n].powerOff() }
func (w *simWorld) StateDir(n history.Node) string      { return w.machines[n].dir }
func (w *simWorld) SetEtcd(cluster string, up bool)     { w.etcds[cluster].setUp(up) }
func (w *simWorld) WipeEtcd(cluster string)             { w.etcds[cluster].wipe() }
func (w *simWorld) SnapshotEtcd(cluster string)         { w.etcds[cluster].save() }
func (w *simWorld) RevertEtcd(cluster string)           { w.etcds[cluster].revert() }

func (w *simWorld) StartAgent(n history.Node, skew time.Duration) error {
	return w.machines[n].start(skew)
}

func (w *simWorld) Observe(n history.Node) history.Observation { return w.machines[n].observe() }

func (w *simWorld) SetExtraPod(n history.Node, namespace string, present bool) bool {
	w.machines[n].setExtraPod(namespace, present)
	return true
}

func (w *simWorld) ReplacePods(n history.Node)         { w.machines[n].replacePods() }
func (w *simWorld) Slow(n history.Node, target string) { w.machines[n].slow.Store(target) }
func (w *simWorld) StallSlices(_ string, stalled bool) { w.apiServer.stallSlices(stalled) }

func (w *simWorld) Cut(n history.Node, cut bool) {
	m := w.machines[n]
	m.cut.Store(cut)
	w.change(func() { w.cut[m.address] = cut })
	w.network.setCut(m.address, cut)
	for _, e := range w.etcds {
		e.updateClients()
	}
}

func (w *simWorld) FillDisk(n history.Node, full bool) {
	defer statefile.Retry(w.StateDir(n)) // as stateDirPart does periodically
	filler := filepath.Join(w.StateDir(n), "filler")
	if !full {
		w.must(os.Remove(filler))
		return
	}

	file, err := os.Create(filler)
	w.must(err)
	defer file.Close()
	var stat unix.Statfs_t
	w.must(unix.Fstatfs(int(file.Fd()), &stat))
	w.must(unix.Fallocate(int(file.Fd()), 0, 0, int64(stat.Bavail)*stat.Bsize))
}

// Wait always takes the whole time, because a late write-back may undo a decision.
func (w *simWorld) Wait(d time.Duration, _ func() bool) {
	// Even a hasty step takes some time, so that versions differ.
	time.Sleep(max(d, time.Millisecond))
	synctest.Wait()
}
