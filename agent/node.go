package agent

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"causeway/agent/internal/external"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/statefile"
	"causeway/agent/internal/tunnels"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/clusterlabels"
	"causeway/internal/version"
	"causeway/tunnel/vxlan"
)

// nodePart describes this node, and is the source of the entries that it owns.
type nodePart struct {
	noClose
	cfg          Config
	log          *slog.Logger
	tables       *table.Tables
	channels     *peers.Channels
	self         identity.Node
	transitEntry func() identity.NodeTransit
	underlay     underlayLink
	bpf          *datapath.Datapath
	device       vxlan.Device
	encryption   *tunnels.Encryption
	publishKeys  *callback[func(context.Context, []identity.TunnelKey)]

	// info is the node's entry as of startup.
	info identity.Node
	// signingKey signs gossip.
	signingKey ed25519.PrivateKey
	// claims tracks the CIDRs of all clusters.
	claims *clustermesh.Claims
	own    *clustermesh.Own
	// external knows the backends outside the pod network.
	external *external.Directory
	// previousIncarnation is that of the node's previous agent, or 0.
	previousIncarnation uint64
	// inCluster holds the reasons to encrypt the tunnel within a chained cluster.
	inCluster encryptionReasons
}

func (p *nodePart) Start(_ context.Context, r *runner) error {
	if err := p.register(r, p.describe); err != nil {
		return err
	}

	p.publishKeys.set(p.own.SetTunnelKeys)
	return nil
}

func (p *nodePart) register(r *runner, describe func(instance string, incarnation uint64) identity.Node) error {
	instance, err := loadInstance(filepath.Join(p.cfg.StateDir, "instance"))
	if err != nil {
		return err
	}
	file := filepath.Join(p.cfg.StateDir, "incarnation")
	if p.previousIncarnation, err = lastIncarnation(file); err != nil {
		return err
	}
	incarnation, err := nextIncarnation(file, time.Now())
	if err != nil {
		return err
	}
	if p.signingKey, err = loadSigningKey(filepath.Join(p.cfg.StateDir, "gossip-signing.key")); err != nil {
		return err
	}
	p.info = describe(instance, incarnation)
	if p.info.Aliased, err = peers.AliasedBefore(p.cfg.peersDir()); err != nil {
		return err
	}
	cluster := p.cfg.info(p.info.ClusterID)
	p.claims = clustermesh.NewClaims(cluster)
	p.external = &external.Directory{
		Tables: p.tables, Cluster: cluster, Node: p.info, Kubernetes: p.cfg.Kubernetes.Enabled(),
		Allowed: p.cfg.Cluster.ExternalBackendCIDRs, Claims: p.claims, StoreAt: p.channels.StoreAt,
	}
	if p.info.SecondaryIPs, err = p.external.SecondaryIPs(); err != nil {
		return err
	}
	if p.info.OverlayIPs, err = p.cfg.overlayIPs(); err != nil {
		return err
	}
	p.own, err = clustermesh.NewOwn(clustermesh.OwnConfig{
		Tables: p.tables, Node: p.info, Cluster: cluster, Kubernetes: p.cfg.Kubernetes.Enabled(), Log: p.log,
		External: p.external,
	})
	if err != nil {
		return err
	}
	r.Go(p.own.Run)
	return nil
}

func (p *nodePart) describe(instance string, incarnation uint64) identity.Node {
	c := p.cfg
	labels, _ := clusterlabels.NewClusterLabels(c.Cluster.Labels) // Config.check has validated them.
	return withFlagsFor06(identity.Node{
		Cluster: c.Cluster.Name, ClusterID: p.self.ClusterID, Name: c.Node.Name, Instance: instance,
		Address: c.Node.Address, OtherAddress: p.underlay.otherAddress, PublicAddress: c.publicAddress(c.Node.externalIPs),
		PodCIDRs: c.Node.PodCIDRs, Chained: c.Cluster.Chained, MTU: p.device.MTU,
		GossipKey: publicKey(p.signingKey), TunnelKeys: p.encryption.Keys(), Encryption: c.Encryption.Mode,
		VXLANPort: c.Node.VXLANPort, PeeringPort: c.Peering.Port, Transit: p.transitEntry(),
		Subnets: p.bpf.Gateway().Attachment().Subnets(),
		Number:  p.self.Number, Families: p.self.Families, EncryptsPods: c.encryptsPods(),
		Release: version.Current(), Locality: c.Node.locality(c.Node.labeled), ClusterLabels: labels,
		NativeRouting: p.bpf.Native() != nil,
		DeniesPods:    p.bpf.Policies().Denials(), // so that peers keep asking during a restart
		Incarnation:   incarnation, Sequence: 1,
	})
}

// loadInstance returns the ID that distinguishes this machine from another with
// the same name. It creates the ID on first use.
func loadInstance(file string) (string, error) {
	data, err := os.ReadFile(file)
	if instance := strings.TrimSpace(string(data)); err == nil && instance != "" {
		return instance, nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	instance := strings.ToLower(rand.Text())
	return instance, statefile.Write(file, []byte(instance+"\n"))
}

// nextIncarnation returns the current time, or the last incarnation plus one if
// the clock has gone back, so that this node's new entries supersede all its
// earlier ones.
func nextIncarnation(file string, now time.Time) (uint64, error) {
	last, err := lastIncarnation(file)
	if err != nil {
		return 0, err
	}
	next := max(uint64(now.UnixNano()), last+1)
	// Until it is saved, only the clock orders this run and the next.
	if err := statefile.Save(file, fmt.Appendf(nil, "%d\n", next)); !statefile.Unwritable(err) {
		return next, err
	}
	return next, nil
}

// lastIncarnation returns the saved incarnation, or 0 if there is no valid one.
func lastIncarnation(file string) (uint64, error) {
	data, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	if last, err := strconv.ParseUint(strings.TrimSpace(string(data)), 10, 64); err == nil && last < math.MaxInt64 {
		return last, nil
	}
	return 0, nil
}

// loadSigningKey returns the private key with which this node signs gossip. It
// creates the key on first use.
func loadSigningKey(file string) (ed25519.PrivateKey, error) {
	seed, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		seed = make([]byte, ed25519.SeedSize)
		_, _ = rand.Read(seed) // never fails
		err = statefile.Write(file, seed)
	}
	if err != nil {
		return nil, fmt.Errorf("gossip signing key: %w", err)
	}
	if len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("%s is damaged: it has %d bytes, not %d; remove it to generate a new key",
			file, len(seed), ed25519.SeedSize)
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

func publicKey(key ed25519.PrivateKey) []byte {
	return key.Public().(ed25519.PublicKey)
}

// liveNodes lists the nodes of a cluster whose agents are not known to be down.
func liveNodes(t *table.Tables, cluster string) (nodes []identity.Node) {
	txn := t.DB.ReadTxn()
	for row := range t.Nodes.All(txn) {
		n := row.Object
		if n.Cluster != cluster {
			continue
		}
		if liveness, _, ok := t.Liveness.Get(txn, t.Liveness.ByKey(n.NodeName().String())); ok &&
			liveness.Object.State != identity.NodeAlive {
			continue
		}
		nodes = append(nodes, n)
	}
	return nodes
}
