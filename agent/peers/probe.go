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
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/wait/hedge"
	"causeway/internal/wait/rtt"
)

// linkProbe runs the checks for one peer.
type linkProbe struct {
	cfg  Config
	peer peering.Peer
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
		ctx, cancel := context.WithTimeout(ctx, checkTimeout)
		defer cancel()
		addresses, err := net.DefaultResolver.LookupHost(ctx, host)
		if err != nil {
			return checkResult{
				target: host, err: err,
				cause: "the name does not resolve on this node, or DNS is unreachable: check /etc/resolv.conf",
			}
		}
		t.target, t.detail = host, strings.Join(addresses, ", ")
	}
	if t.target == "" {
		t.skipped, t.detail = true, "not needed for IP addresses"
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
// the last one.
func tryAny[T any](ctx context.Context, targets []T, try func(context.Context, T) checkResult) checkResult {
	results, _ := hedge.First(ctx, targets, func(ctx context.Context, target T) (checkResult, bool) {
		t := try(ctx, target)
		return t, t.err == nil
	}, nil)
	if len(results) == 0 {
		return checkResult{}
	}
	return results[len(results)-1]
}

func (l *linkProbe) dialTCP(ctx context.Context, address string) checkResult {
	return dialTCP(ctx, address, l.packetTimeout(checkTimeout))
}

func dialTCP(ctx context.Context, address string, timeout time.Duration) checkResult {
	t := checkResult{target: address + "/tcp"}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := dialDirect(ctx, address)
	if err == nil {
		conn.Close()
		return t
	}
	t.err = err
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		t.cause = "the port is reachable but nothing is listening: the server is stopped or listens on another address"
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		t.cause = "there is no route to that address, or the machine is down"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		t.err = fmt.Errorf("%w within %s", errDropped, timeout)
		t.cause = "a firewall drops the traffic, or the machine is down: open this port between the clusters"
	}
	return t
}

// errDropped means that a TCP connection got no response at all.
var errDropped = errors.New("no response")

// tls runs a handshake with the peer's etcd, using this cluster's client
// certificate.
func (l *linkProbe) tls(ctx context.Context) checkResult {
	return tryAny(ctx, l.stores(), l.handshake)
}

func (l *linkProbe) handshake(ctx context.Context, endpoint string) checkResult {
	t := checkResult{target: endpoint}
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
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(l.peer.Authority))
	timeout := l.streamTimeout(2) // TCP and TLS
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	host, _, _ := net.SplitHostPort(endpoint) // the record is valid
	config := &tls.Config{
		RootCAs: roots, ServerName: host, Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12,
		NextProtos: []string{"h2"}, Time: l.cfg.Now,
	}
	if l.peer.Path.Indirect() {
		config.InsecureSkipVerify = true
		config.VerifyConnection = func(state tls.ConnectionState) error {
			return l.peer.VerifyStore(state, l.cfg.Now())
		}
	}
	raw, err := l.cfg.dialStore(l.peer)(ctx, endpoint)
	if err != nil {
		t.err = err
		return t
	}
	defer raw.Close()
	conn := tls.Client(raw, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		if t.err, t.cause = err, tlsCause(err); expired(ctx) {
			t.err = fmt.Errorf("no response within %s", timeout)
		}
		return t
	}
	state := conn.ConnectionState()
	t.detail = fmt.Sprintf("%s, server certificate valid until %s",
		tls.VersionName(state.Version), state.PeerCertificates[0].NotAfter.UTC().Format(time.DateOnly))
	return t
}

func tlsCause(err error) string {
	var unknown x509.UnknownAuthorityError
	var invalid x509.CertificateInvalidError
	var name x509.HostnameError
	switch {
	case errors.As(err, &unknown):
		return "the server's certificate is not from the CA seen at connect time: " +
			"the connection is intercepted, or the peer has a new CA and must be reconnected"
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return "the server certificate has expired, or a clock is wrong: " +
			"renew it in the peer (clustermesh kvstore does so automatically)"
	case errors.As(err, &name):
		return "the server certificate does not cover this name: issue one for the address that peers use"
	case errors.Is(err, context.DeadlineExceeded):
		return "TCP connects but the server does not respond: " +
			"the process hangs, or full-size packets are dropped (path MTU), or many packets are lost"
	}
	return ""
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
		case status.Connected && expired(ctx):
			t.err = fmt.Errorf("no response within %s", timeout)
			t.cause = "the peer's etcd is overloaded or has just stopped, or a sync is using up a slow link"
			t.progressing = !c.Follower.State().Synced
		default:
			t.cause = "the peer's etcd is stopped, overloaded or has no leader: check it in that cluster"
		}
		return t
	}
	state, store := c.Follower.State(), c.Store.Status()
	if !state.Synced || state.Info == nil && !state.Lost {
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
	case errors.Is(err, peering.ErrLeft):
		t.err, t.cause = err, fmt.Sprintf(
			"cluster %s has disconnected this cluster; remove it with: %s",
			l.peer.Name(), peering.DisconnectCommand(l.peer.Name(), l.peer.Declared))
	case err != nil:
		t.err, t.cause = err, l.apiCause(ctx, err)
		if errors.Is(err, context.DeadlineExceeded) {
			t.err = fmt.Errorf("no response within %s", took.Round(100*time.Millisecond))
		}
	default:
		l.clockOffset, l.clockError = rtt.Skew(remote.At, start, start.Add(took)), took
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
		return "a certificate was rejected: check clustermesh certs and the clocks in both clusters"
	case l.peer.ByTransit() && timedOut:
		return "the peer's agents are overloaded or unreachable from its transit nodes, or many packets are lost"
	case l.peer.ByTransit():
		return ""
	case l.dropped(ctx, l.peer.Endpoints):
		return "a firewall drops the traffic, or the machines are down: open this TCP port between the clusters"
	case timedOut:
		return "the peer's agents are overloaded or stopped, its etcd is down, or many packets are lost"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "nothing is listening on this port: the peer's agents are stopped, or use another peering.port"
	}
	return ""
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
			t.err, t.cause = err, fmt.Sprintf(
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
	return dropped(ctx, addresses, checkTimeout)
}

// dropped is Dropped for the peer's addresses.
func (l *linkProbe) dropped(ctx context.Context, addresses []string) bool {
	return dropped(ctx, addresses, l.packetTimeout(checkTimeout))
}

func dropped(ctx context.Context, addresses []string, timeout time.Duration) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silent := make(chan bool, len(addresses))
	for _, address := range addresses {
		go func() { silent <- errors.Is(dialTCP(ctx, address, timeout).err, errDropped) }()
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
