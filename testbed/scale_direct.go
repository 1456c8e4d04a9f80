package testbed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/testbed/internal/host"
)

// measuredCluster is the cluster of the agent that a direct run measures.
const measuredCluster = "home"

// ScaleStore is the resource usage of a peer's etcd after it was filled.
type ScaleStore struct {
	Cluster   string `json:"cluster"`
	Endpoints int    `json:"endpoints"`
	Entries   int    `json:"entries"`
	// RSSBytes includes the pages of the database file, which has DatabaseBytes.
	RSSBytes      uint64 `json:"rssBytes"`
	DatabaseBytes int64  `json:"databaseBytes"`
}

// ScaleSync is the cost of an agent's start, until its BPF maps hold everything.
type ScaleSync struct {
	Seconds    float64 `json:"seconds"`
	CPUSeconds float64 `json:"cpuSeconds"`
	// Pods is how many pods were added meanwhile. PodWaitSeconds is the longest
	// time that one of them took from the request to its first connection.
	Pods           int     `json:"pods"`
	PodWaitSeconds float64 `json:"podWaitSeconds"`
}

// scaleDirect measures one agent whose peers' etcds are filled without
// Kubernetes. The peers' own agents only connect the clusters and gossip.
func scaleDirect(ctx context.Context, o ScaleOptions) (*ScaleResult, error) {
	clusters := []string{measuredCluster}
	for i := range o.Peers {
		clusters = append(clusters, fmt.Sprint("peer", i+1))
	}
	bed, err := Up(ctx, Options{
		Dir: o.Dir, Clusters: clusters, Nodes: 1, Binary: o.Binary, Ephemeral: true, Progress: o.Progress,
		// The synthetic nodes could not complete a handshake.
		Encryption: identity.EncryptOff, configure: o.raiseLimits,
	})
	if err != nil {
		return nil, err
	}
	result, err := scaleBench{bed}.measureDirect(ctx, o)
	return result, errors.Join(err, bed.Down(context.WithoutCancel(ctx)))
}

// raiseLimits changes the limits that the defaults would exceed.
func (o *ScaleOptions) raiseLimits(cfg *agent.Config) {
	const defaultBackends = 1 << 18
	cfg.Peering.Quota = max(4*o.Endpoints+4*o.Services, 250_000)
	if size := o.Endpoints * 5 / 4; size > defaultBackends {
		cfg.Maps.Addresses = size
		cfg.Maps.Backends = size
	}
}

func (b scaleBench) measureDirect(ctx context.Context, o ScaleOptions) (*ScaleResult, error) {
	tell := progress(o.Progress)
	s, err := b.readState()
	if err != nil {
		return nil, err
	}
	if err := b.Kill(ctx, Victim{Kind: kindAgent, Cluster: measuredCluster, Node: nodeName(1)}); err != nil {
		return nil, err
	}
	for _, c := range s.Clusters[1:] {
		if err := b.cutFromStores(s, c.Name); err != nil {
			return nil, err
		}
	}
	peers := planPeers(o, s.Clusters[1:])
	for _, p := range peers {
		if p.store, err = b.kvstores.storeOf(ctx, p.cluster); err != nil {
			return nil, err
		}
		defer p.store.Close()
	}
	g, scaleObjects := errgroup.WithContext(ctx)
	for _, p := range peers {
		g.Go(func() error { return p.fill(scaleObjects) })
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	tell("%s with %s are in the etcds of %s", count(o.Services, "service"), count(o.Endpoints, "endpoint"), count(o.Peers, "peer"))

	a, sync, err := b.syncMeasured(ctx, s, o)
	if err != nil {
		return nil, err
	}
	tell("the agent and its datapath have them")
	m := &scaleMeasurement{
		bed: b.Bed, state: s, o: o, setReady: peers[0].setReady,
		frontend: netip.AddrPortFrom(peers[0].clusterIP(0), 80), agents: []*measuredAgent{a},
	}
	defer m.close()
	if err := m.waitInService(ctx); err != nil {
		return nil, withLog(err, b.agentLog(measuredCluster, nodeName(1)))
	}
	if o.Inspect != nil {
		return nil, o.Inspect(ctx, identity.NodeName{Cluster: measuredCluster, Node: nodeName(1)})
	}
	result, err := m.run(ctx, tell)
	if err != nil {
		return nil, err
	}
	result.Agents[0].Sync = sync
	for _, p := range peers {
		store, err := b.storeUsage(p)
		if err != nil {
			return nil, err
		}
		result.Nodes += p.nodes
		result.Stores = append(result.Stores, store)
	}
	return result, nil
}

// cutFromStores keeps a peer's agent from importing the whole mesh. Its gossip
// still shows that the peer is reachable.
func (b scaleBench) cutFromStores(s *State, cluster string) error {
	return host.InNS(b.nodeNS(cluster, nodeName(1)), func() error {
		for _, c := range s.Clusters {
			to := &net.IPNet{IP: c.KVStore.Address.AsSlice(), Mask: net.CIDRMask(32, 32)}
			if err := netlink.RouteAdd(&netlink.Route{Dst: to, Type: unix.RTN_UNREACHABLE}); err != nil {
				return fmt.Errorf("cutting cluster %s off from etcd: %w", cluster, err)
			}
		}
		return nil
	})
}

// syncMeasured starts the measured agent, and waits until it has everything.
func (b scaleBench) syncMeasured(ctx context.Context, s *State, o ScaleOptions) (*measuredAgent, *ScaleSync, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, fillTimeout, fmt.Errorf("the agent did not have all endpoints within %v", fillTimeout))
	defer cancel()
	node := identity.NodeName{Cluster: measuredCluster, Node: nodeName(1)}
	began := time.Now()
	process, err := b.agents.launchAgent(ctx, s, node.Cluster, node.Node)
	if err != nil {
		return nil, nil, err
	}
	var sync ScaleSync
	g, ctx := errgroup.WithContext(ctx)
	synced := make(chan struct{})
	g.Go(func() error {
		defer close(synced)
		if err := b.pollScale(ctx, node, map[string]int{"targets": o.Endpoints, "addresses": o.Endpoints, "frontends": o.Services}); err != nil {
			return err
		}
		cpu, err := process.cpuTime()
		sync.Seconds, sync.CPUSeconds = time.Since(began).Seconds(), cpu.Seconds()
		return err
	})
	g.Go(func() error {
		waits, err := b.probePods(ctx, synced)
		if err == nil {
			sync.Pods, sync.PodWaitSeconds = len(waits), slices.Max(waits).Seconds()
		}
		return err
	})
	if err := g.Wait(); err != nil {
		return nil, nil, withLog(err, b.agentLog(node.Cluster, node.Node))
	}
	a, err := b.measured(s, node, "elsewhere", process)
	return a, &sync, err
}

// waitInService waits until the agent has heard from every peer. Gossip must find
// a peer's one real node among the synthetic ones, and may quarantine its backends
// meanwhile, even after the sync.
func (m *scaleMeasurement) waitInService(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, 3*time.Minute, errors.New("a peer remains unreachable, or its backends quarantined"))
	defer cancel()
	client := m.bed.Client(measuredCluster, nodeName(1))
	defer client.Close()
	for {
		status, err := client.Status(ctx)
		if err != nil {
			return errors.Join(context.Cause(ctx), err)
		}
		reached := slices.DeleteFunc(status.Gossip.Clusters, func(r identity.Reach) bool {
			return r.Cluster == measuredCluster || r.State != identity.Reachable
		})
		n, err := m.agents[0].maps.CountBackends(lb.FrontendKey{Address: m.frontend.Addr(), Port: m.frontend.Port(), Protocol: l4.TCP})
		if err != nil || (n == m.o.Largest && len(reached) == m.o.Peers) {
			return err
		}
		if wait.SleepErr(ctx, time.Second) != nil {
			return context.Cause(ctx)
		}
	}
}

func (b scaleBench) storeUsage(p *directPeer) (ScaleStore, error) {
	rss, err := p.cluster.KVStore.Process.memory("VmRSS")
	if err != nil {
		return ScaleStore{}, err
	}
	db, err := os.Stat(b.path(p.cluster.Name, kvstoreName, "data", "member", "snap", "db"))
	if err != nil {
		return ScaleStore{}, err
	}
	return ScaleStore{Cluster: p.cluster.Name, Endpoints: p.endpoints, Entries: p.entries, RSSBytes: rss, DatabaseBytes: db.Size()}, nil
}

// fill writes the peer's entries, as many per transaction as etcd allows.
func (p *directPeer) fill(ctx context.Context) error {
	const perTxn = 128
	entry, err := p.store.Get(ctx, identity.ClusterKey)
	if err != nil {
		return err
	}
	info, err := identity.DecodeCluster(entry.Key, entry.Value)
	if err != nil {
		return err
	}
	info.PodCIDRs = append(info.PodCIDRs, p.podCIDR())
	node, err := p.store.Get(ctx, identity.NodeKey(p.cluster.Name, nodeName(1)))
	if err != nil {
		return err
	}
	ops := []kvstore.Op{
		{Kind: kvstore.OpPut, Key: entry.Key, Value: identity.EncodeCluster(info)},
		{Kind: kvstore.OpPut, Key: node.Key, Value: node.Value}, // without the lease, which its agent cannot renew
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(2)
	flush := func() {
		batch := slices.Clone(ops)
		p.entries += len(ops)
		ops = ops[:0]
		g.Go(func() error { return p.store.Txn(ctx, nil, batch) })
	}
	p.each(func(key string, value []byte) {
		if len(ops) == perTxn {
			flush()
		}
		ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: value})
	})
	flush()
	return g.Wait()
}
