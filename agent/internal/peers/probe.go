package peers

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"causeway/clustermesh/peering"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/endpointcheck"
	"causeway/internal/wait"
	"causeway/internal/wait/hedge"
	"causeway/internal/wait/rtt"
)

// linkProbe runs the checks for one peer.
type linkProbe struct {
	cfg  Config
	peer records.Peer
	// The api check measures the peer's clock offset, which may be larger by up to
	// clockError.
	clockOffset, clockError time.Duration
}

func (l *linkProbe) rtt() time.Duration { return l.cfg.rttTo(l.peer.Name()) }

// packetTimeout is the timeout of a TCP handshake or of a datagram's reply.
func (l *linkProbe) packetTimeout(base time.Duration) time.Duration {
	return rtt.DialTimeout(base, l.rtt())
}

// stores returns the peer's etcd endpoints as host:port.
func (l *linkProbe) stores() (hosts []string) {
	for _, e := range l.peer.StoreEndpoints {
		if u, err := url.Parse(e); err == nil && u.Host != "" {
			e = u.Host
		}
		hosts = append(hosts, e)
	}
	return hosts
}

func (l *linkProbe) resolveNames(ctx context.Context) checkResult {
	var t checkResult
	for _, e := range append(l.stores(), l.peer.Endpoints...) {
		host, _, err := net.SplitHostPort(e)
		if err != nil {
			return checkResult{
				target: e, err: err,
				cause: "the peer advertises an invalid endpoint: " +
					"set peering.storeEndpoints or peering.endpoints there, then reconnect",
			}
		}
		if _, err := netip.ParseAddr(host); err == nil {
			continue
		}
		_, r := endpointcheck.Resolve(ctx, checkTimeout, host)
		t = resultOf(host, r)
		if t.err != nil {
			return t
		}
	}
	if t.target == "" {
		t.skipped = true
		t.detail = "not needed for IP addresses"
	}
	return t
}

// tcp connects to an endpoint of the peer's etcd.
func (l *linkProbe) tcp(ctx context.Context) checkResult {
	if l.peer.ByTransit() {
		return tryAny(ctx, l.stores(), l.storeStream)
	}
	return tryAny(ctx, l.stores(), l.dialTCP)
}

// tryAny returns the first success among redundant targets, or the failure of
// the first one, as connect does.
func tryAny[T any](ctx context.Context, targets []T, try func(context.Context, T) checkResult) checkResult {
	results, ok := hedge.First(ctx, targets, func(ctx context.Context, target T) (checkResult, bool) {
		t := try(ctx, target)
		return t, t.err == nil
	}, nil)
	if len(results) == 0 {
		return checkResult{}
	} else if !ok {
		return results[0]
	}
	return results[len(results)-1]
}

func (l *linkProbe) dialTCP(ctx context.Context, address string) checkResult {
	return dialTCP(ctx, l.cfg.dial, address, l.packetTimeout(checkTimeout))
}

func dialTCP(ctx context.Context, dial peering.DialFunc, address string, timeout time.Duration) checkResult {
	return resultOf(address+"/tcp", endpointcheck.Connect(ctx, timeout, func(ctx context.Context) (string, error) {
		conn, err := dial(ctx, address)
		if err == nil {
			conn.Close()
		}
		return "", err
	}))
}

func resultOf(target string, r endpointcheck.Result) checkResult {
	return checkResult{target: target, detail: r.Detail, err: r.Err, cause: r.Cause}
}

// tls runs a handshake with the peer's etcd, using this cluster's client
// certificate.
func (l *linkProbe) tls(ctx context.Context) checkResult {
	return tryAny(ctx, l.stores(), l.handshake)
}

func (l *linkProbe) handshake(ctx context.Context, endpoint string) checkResult {
	cert, err := pki.Pair{Cert: []byte(l.peer.Cert), Key: []byte(l.peer.Key)}.TLS()
	if err != nil {
		return checkResult{
			target: endpoint, err: err,
			cause: "this cluster's certificate for the peer is corrupt: reconnect with a new token",
		}
	}
	leaf, err := pki.ParseCert([]byte(l.peer.Cert))
	if err != nil {
		return checkResult{target: endpoint, err: err}
	}
	if problem := validityProblem(leaf, l.cfg.Now()); problem != "" {
		cause := "it was not renewed in time, or a clock is wrong: reconnect with a new token from " + l.peer.Name()
		if l.cfg.Now().Before(leaf.NotBefore) {
			cause = "a clock is or was wrong: " + postdatedFix(l.peer)
		}
		return checkResult{target: endpoint,
			err: fmt.Errorf("this cluster's certificate for %s %s", l.peer.Name(), problem), cause: cause}
	}
	var conn net.Conn
	r := endpointcheck.Connect(ctx, l.streamTimeout(1), func(ctx context.Context) (_ string, err error) {
		conn, err = l.cfg.dialStore(l.peer)(ctx, endpoint)
		return "", err
	})
	if r.Err == nil {
		defer conn.Close()
		host, _, _ := net.SplitHostPort(endpoint) // the record is valid
		_, r = endpointcheck.TLS(ctx, l.streamTimeout(2), conn, &tls.Config{
			ServerName: host, Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12,
			NextProtos: []string{"h2"}, InsecureSkipVerify: true, // Verified as the etcd client does.
			VerifyConnection: func(state tls.ConnectionState) error { return l.peer.VerifyStore(state, l.cfg.Now()) },
		})
	} else if l.peer.ByTransit() {
		r.Cause = streamCause(l.peer, r.Err)
	}
	return resultOf(endpoint, r)
}

// store reads from the peer's etcd, as the follower does.
func (l *linkProbe) store(ctx context.Context) checkResult {
	t := checkResult{target: strings.Join(l.stores(), ",")}
	c := l.cfg.Channels.Get(l.peer.Name())
	if c == nil || c.Local || c.Peer().Path != l.peer.Path {
		t.err = errors.New("this node is not watching the peer yet")
		t.cause = "the peer's record has not reached this node: check the agent's log"
		return t
	}
	timeout := rtt.Timeout(checkTimeout, l.rtt(), rtt.Request) // a node with proxies has to connect
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	start := time.Now()
	if _, err := c.Store.Get(ctx, identity.HeartbeatKey); err != nil {
		status := c.Store.Status()
		t.err = errors.New(cmp.Or(status.LastError, err.Error()))
		switch {
		case status.Denied:
			t.cause = fmt.Sprintf(
				"cluster %s has disconnected this cluster or revoked its etcd user: reconnect with a new token",
				l.peer.Name())
		case status.Connected && wait.Expired(ctx):
			t.err = fmt.Errorf("no response within %s", timeout)
			t.cause = "the peer's etcd is overloaded or has just stopped, or a sync is using up a slow link"
			t.progressing = !c.Follower.State().Synced
		default:
			t.cause = "the peer's etcd is stopped, overloaded or has no leader: check it in that cluster"
		}
		return t
	}
	state := c.Follower.State()
	store := c.Store.Status()
	if !state.Synced || (state.Info == nil && !state.Lost) {
		t.err = errors.New("it responds but has not finished syncing")
		t.cause = "a large number of entries, or a slow network"
		t.progressing = store.Connected && !store.Denied
		return t
	}
	t.detail = fmt.Sprintf("%d entries, read in %s", state.Accepted, time.Since(start).Round(10*time.Microsecond))
	if len(store.Via) > 0 {
		t.detail += ", watched through " + strings.Join(store.Via, " and ")
	}
	return t
}

// api requests the peer's view of the connection from its agents.
func (l *linkProbe) api(ctx context.Context) checkResult {
	t := checkResult{target: strings.Join(l.peer.Endpoints, ",")}
	if l.peer.ByTransit() {
		t.target = "through transit"
	}
	asking, cancel := context.WithTimeout(ctx, l.streamTimeout(rtt.Request))
	defer cancel()
	start := l.cfg.Now()
	remote, err := l.cfg.Peering.Ask(asking, l.peer)
	took := l.cfg.Now().Sub(start)
	switch {
	case errors.Is(err, records.ErrLeft):
		t.err, t.cause = err, fmt.Sprintf(
			"cluster %s has disconnected this cluster; remove it with: %s",
			l.peer.Name(), records.DisconnectCommand(l.peer.Name(), l.peer.Declared))
	case err != nil:
		t.err, t.cause = err, l.apiCause(ctx, err)
		if errors.Is(err, context.DeadlineExceeded) {
			t.err = fmt.Errorf("no response within %s", took.Round(100*time.Millisecond))
		}
	default:
		l.clockOffset = rtt.Skew(remote.At, start, start.Add(took))
		l.clockError = took
		t.detail = "responded in " + took.Round(10*time.Microsecond).String()
	}
	return t
}

// apiCause returns the cause of a failed request to the peering API, or "" if there
// is no evidence beyond the error itself.
func (l *linkProbe) apiCause(ctx context.Context, err error) string {
	_, invalid := errors.AsType[x509.CertificateInvalidError](err)
	_, unknown := errors.AsType[x509.UnknownAuthorityError](err)
	timedOut := errors.Is(err, context.DeadlineExceeded)
	switch {
	case invalid || unknown || strings.Contains(err.Error(), "remote error: tls:"): // gRPC flattens alerts to text
		return cmp.Or(endpointcheck.Cause(err),
			"a certificate was rejected: check clustermesh certs and the clocks in both clusters")
	case l.peer.ByTransit() && timedOut:
		return "the peer's agents are overloaded or unreachable from its transit nodes, or many packets are lost"
	case l.peer.ByTransit():
		return ""
	case l.dropped(ctx, l.peer.Endpoints):
		return endpointcheck.Cause(endpointcheck.ErrNoResponse)
	case timedOut:
		return "the peer's agents are overloaded or stopped, its etcd is down, or many packets are lost"
	}
	return endpointcheck.Cause(err)
}

// clock checks the clock offset that api has measured.
func (l *linkProbe) clock(context.Context) checkResult {
	skew := l.clockOffset.Abs()
	if skew > maxSkew {
		return checkResult{
			err: fmt.Errorf("the clocks differ by %s", skew.Round(time.Second)),
			cause: "one clock is wrong: " +
				"synchronize them, for example with NTP, because certificates and tokens depend on the time",
		}
	}
	if skew < time.Millisecond {
		return checkResult{
			detail: "in sync, to within " + max(l.clockError.Round(time.Millisecond), time.Millisecond).String(),
		}
	}
	return checkResult{detail: "differs by at least " + skew.Round(time.Millisecond).String()}
}

// speakers returns the peer's probed nodes that are known to be in the mesh
// pool, or else all of them.
func (l *linkProbe) speakers() (nodes []identity.Node) {
	names := l.cfg.Gossip.Overview().Speakers[l.peer.Name()]
	for _, n := range l.nodes() {
		if slices.Contains(names, n.NodeName().String()) || slices.Contains(names, n.Name) {
			nodes = append(nodes, n)
		}
	}
	if len(nodes) == 0 {
		return l.nodes()
	}
	return nodes
}

// nodes returns the peer's nodes that this node already probes.
func (l *linkProbe) nodes() []identity.Node { return l.cfg.Links.NodesToAsk(l.peer.Name()) }

var errNoNode = errors.New("no node of the peer is known")

const causeNoNode = "the peer's etcd has not synced, or none of its agents has registered yet"

func (l *linkProbe) gossipTCP(ctx context.Context) checkResult {
	nodes := l.speakers()
	if len(nodes) == 0 {
		return checkResult{err: errNoNode, cause: causeNoNode}
	}
	return tryAny(ctx, nodes, func(ctx context.Context, n identity.Node) checkResult {
		return l.dialTCP(ctx, netip.AddrPortFrom(n.Address, l.cfg.MeshPort).String())
	})
}

func (l *linkProbe) gossipUDP(ctx context.Context) checkResult {
	nodes := l.speakers()
	if len(nodes) == 0 {
		return checkResult{err: errNoNode, cause: causeNoNode}
	}
	return tryAny(ctx, nodes, func(ctx context.Context, n identity.Node) checkResult {
		ctx, cancel := context.WithTimeout(ctx, l.packetTimeout(checkTimeout))
		defer cancel()
		to := netip.AddrPortFrom(n.Address, l.cfg.MeshPort)
		t := checkResult{target: to.String() + "/udp"}
		if rtt, err := l.cfg.Gossip.Probe(ctx, to); err != nil {
			t.err = err
			t.cause = fmt.Sprintf(
				"UDP port %d is dropped between the clusters, or the remote agent is not running", l.cfg.MeshPort)
		} else {
			t.detail = "RTT " + rtt.Round(10*time.Microsecond).String()
		}
		return t
	})
}

// blockedTCPPorts names the peer's TCP ports on which no node responds, not even with
// a reset.
func (l *linkProbe) blockedTCPPorts(ctx context.Context) (ports []string) {
	if l.peer.ByTransit() {
		return nil
	}
	var gossip []string
	for _, n := range l.speakers() {
		gossip = append(gossip, netip.AddrPortFrom(n.Address, l.cfg.MeshPort).String())
	}
	if !l.peer.Path.Indirect() && l.dropped(ctx, gossip) {
		ports = append(ports, fmt.Sprintf("TCP port %d (gossip)", l.cfg.MeshPort))
	}
	if l.dropped(ctx, l.peer.Endpoints) {
		_, port, _ := net.SplitHostPort(l.peer.Endpoints[0])
		ports = append(ports, fmt.Sprintf("TCP port %s (peering API)", port))
	}
	return ports
}

// Dropped reports whether TCP connections to all of the addresses, which must be
// nearby, time out. It returns as soon as one is accepted or refused.
func Dropped(ctx context.Context, addresses []string) bool {
	return dropped(ctx, dialDirect, addresses, checkTimeout)
}

// dropped is Dropped for the peer's addresses.
func (l *linkProbe) dropped(ctx context.Context, addresses []string) bool {
	return dropped(ctx, l.cfg.dial, addresses, l.packetTimeout(checkTimeout))
}

func dropped(ctx context.Context, dial peering.DialFunc, addresses []string, timeout time.Duration) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silent := make(chan bool, len(addresses))
	for _, address := range addresses {
		go func() { silent <- errors.Is(dialTCP(ctx, dial, address, timeout).err, endpointcheck.ErrNoResponse) }()
	}
	all := len(addresses) > 0
	for range addresses {
		if !<-silent {
			all = false
			cancel()
		}
	}
	return all
}
