package transit

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	mathrand "math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/crypto/curve25519"

	"causeway/internal/atomicfile"
	"causeway/internal/wait"
	"causeway/tunnel/transit/internal/privileged"
	"causeway/tunnel/transit/internal/wire"
)

const (
	// dialTimeout limits Dial, which retries every dialRetryDelay until there
	// is a link.
	dialTimeout    = 5 * time.Second
	dialRetryDelay = 200 * time.Millisecond
	// outageRetryDelay is how long Dial waits for the link to come up before
	// each try. A try costs every transit node a TLS handshake, and all nodes
	// keep trying.
	outageRetryDelay = 1500 * time.Millisecond
	// ReportInterval is the longest time between two reports of the process.
	ReportInterval = time.Second
	// reportTimeout is how long a process may be silent before it counts as hung.
	reportTimeout = 10 * ReportInterval
	// maxReport limits a report, in bytes, because the agent does not trust the
	// process. It has room for all links of all peers.
	maxReport = 16 << 20
)

// Client is the agent's side of a node's transit process. It is safe for
// concurrent use.
type Client struct {
	dir    string
	self   Self
	kicked chan struct{}

	mu        sync.Mutex
	endpoints endpoints
	config    *Config // nil if the node does not use transit
	written   []byte
	status    Status
	changed   chan struct{}
}

// NewClient loads the node's key and its last configuration from dir, and
// creates the key if there is none.
func NewClient(dir string, self Self) (*Client, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	shareDir(dir)
	file := filepath.Join(dir, "key")
	key, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) || (err == nil && len(key) != len(self.PrivateKey)) {
		key = make([]byte, len(self.PrivateKey))
		_, _ = rand.Read(key) // It never fails.
		err = atomicfile.Write(file, key, 0o600)
	}
	if err != nil {
		return nil, fmt.Errorf("the node's transit key: %w", err)
	}
	self.PrivateKey = [32]byte(key)
	c := &Client{dir: dir, self: self, kicked: make(chan struct{}, 1), changed: make(chan struct{})}
	c.config, _ = ReadConfig(dir)               // A damaged file is replaced.
	c.written, _ = os.ReadFile(ConfigFile(dir)) // A restart needs no disk space.
	c.endpoints = restoreEndpoints(c.config)
	return c, nil
}

// PublicKey returns the key by which transit nodes authenticate this node.
func (c *Client) PublicKey() []byte {
	key, _ := curve25519.X25519(c.self.PrivateKey[:], curve25519.Basepoint) // It fails only for other points.
	return key
}

// Kick asks the caller of Configure to call it again.
func (c *Client) Kick() {
	wait.Notify(c.kicked)
}

// Kicked receives a value after Kick.
func (c *Client) Kicked() <-chan struct{} { return c.kicked }

// Config returns the last configuration, which must not be modified, or nil.
func (c *Client) Config() *Config {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.config
}

// Configure passes a configuration to the node's processes. It fills in Self
// and the peers' Endpoints. nil makes the transit process exit. Calls must not
// overlap.
func (c *Client) Configure(cfg *Config) error {
	c.mu.Lock()
	if cfg != nil {
		cfg = &Config{
			Self: c.self, Relays: cfg.Relays, Peers: slices.Clone(cfg.Peers), Nodes: cfg.Nodes, Guests: cfg.Guests,
			Services: cfg.Services, Proxy: cfg.Proxy,
		}
		c.endpoints.fill(cfg.Peers)
	}
	c.config = cfg
	c.mu.Unlock()
	if cfg == nil {
		c.written = nil
		if _, err := os.Lstat(ConfigFile(c.dir)); errors.Is(err, fs.ErrNotExist) {
			return nil // Remove would fail on a read-only disk.
		}
		return os.Remove(ConfigFile(c.dir))
	}
	data, err := json.Marshal(cfg)
	if err != nil {
		return err
	}
	if _, err := os.Stat(ConfigFile(c.dir)); err == nil && slices.Equal(data, c.written) {
		return nil
	}
	if err := writeConfig(c.dir, data); err != nil {
		return err
	}
	c.written = data
	return nil
}

// Follow reads the process's reports until it exits or hangs, or ctx is done.
// Meanwhile it binds privileged ports and enlarges socket buffers for the process.
func (c *Client) Follow(ctx context.Context) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", Socket(c.dir))
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var helper sync.WaitGroup
	defer helper.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// If this fails, the process reports the ports that it lacks.
	helper.Go(func() { _ = privileged.Serve(ctx, c.dir, c.self.listeners()) })
	reports := bufio.NewScanner(wait.LateReader{Conn: conn})
	for reports.Buffer(nil, maxReport); ; {
		if err := conn.SetReadDeadline(time.Now().Add(reportTimeout)); err != nil {
			return err
		}
		if !reports.Scan() || reports.Err() != nil {
			return cmp.Or(reports.Err(), io.EOF)
		}
		var status Status
		if err := json.Unmarshal(reports.Bytes(), &status); err != nil {
			return err
		}
		c.SetStatus(status)
	}
}

// listeners returns the addresses at which the process may listen.
func (s Self) listeners() []netip.AddrPort {
	var all netip.Addr
	return []netip.AddrPort{
		netip.AddrPortFrom(all, s.Port),
		netip.AddrPortFrom(s.Address, s.ClusterPort),
		netip.AddrPortFrom(all, s.ForwardPort),
	}
}

// SetStatus replaces the status, as when there is no process to report it.
func (c *Client) SetStatus(status Status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	same := slices.EqualFunc(status.Peers, c.status.Peers, func(a, b PeerStatus) bool {
		return a.Cluster == b.Cluster && a.Up == b.Up && a.Transport == b.Transport
	})
	c.status = status
	if !same {
		close(c.changed)
		c.changed = make(chan struct{})
	}
}

// Status returns the last report, which must not be modified.
func (c *Client) Status() Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.status
}

// Up reports whether this node has a working path to a peer's transit nodes.
func (c *Client) Up(cluster string) bool { return c.Status().Peer(cluster).Up }

// Changed returns a channel that is closed when a peer's Up or Transport changes.
func (c *Client) Changed() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.changed
}

// Dial opens a stream to a peer's service through a transit node. It waits up
// to 5 s for a link, plus ten round trips. The caller must run TLS on the stream.
func (c *Client) Dial(ctx context.Context, target Target) (net.Conn, error) {
	rtt := c.Status().Peer(target.Cluster).RTT
	ctx, cancel := context.WithTimeout(ctx, wire.Extend(dialTimeout, rtt))
	defer cancel()
	request := wire.Request{
		Purpose: wire.ForStream, Cluster: target.Cluster, Service: string(target.Service), Address: target.Address,
	}
	var last error
	for {
		if last != nil || target.Service == Store { // Only etcd is redialed continuously.
			c.awaitLink(ctx, target.Cluster)
		}
		relays := c.relaysFor(target.Cluster)
		conn, err := wire.DialFirst(ctx, rtt, relays, func(ctx context.Context, relay Member) (net.Conn, error) {
			key, err := wire.NodeKey(c.self.PrivateKey[:], relay.Key, c.self.Node)
			if err != nil {
				return nil, err
			}
			return open(ctx, relay.Address, key, request)
		})
		if err == nil {
			return conn, nil
		}
		if len(relays) == 0 {
			last = errors.New("this node knows no transit node of its own cluster")
		} else if last == nil || !wait.Expired(ctx) {
			last = err
		}
		select {
		case <-time.After(dialRetryDelay):
		case <-ctx.Done():
			if target.Service == Onward { // Its errors name the hub and both clusters.
				return nil, last
			}
			return nil, fmt.Errorf("reach %s of cluster %s through a transit node: %w",
				target.Service, target.Cluster, last)
		}
	}
}

// awaitLink waits until the link to a cluster is up, for at most outageRetryDelay:
// a transit node can report why it is down, and streams may work without it. It
// leaves the caller half of its time.
func (c *Client) awaitLink(ctx context.Context, cluster string) {
	deadline, _ := ctx.Deadline()
	ctx, cancel := context.WithTimeout(ctx, min(outageRetryDelay, time.Until(deadline)/2))
	defer cancel()
	for changed := c.Changed(); ctx.Err() == nil && !c.Up(cluster); changed = c.Changed() {
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// relaysFor returns the transit nodes in random order, those with a link first.
func (c *Client) relaysFor(cluster string) []Member {
	cfg := c.Config()
	via := c.Status().Peer(cluster).Via
	if cfg == nil {
		return nil
	}
	var linked, others []Member
	for _, i := range mathrand.Perm(len(cfg.Relays)) {
		if relay := cfg.Relays[i]; slices.Contains(via, relay.Name) {
			linked = append(linked, relay)
		} else {
			others = append(others, relay)
		}
	}
	return append(linked, others...)
}
