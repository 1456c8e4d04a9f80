package peernet

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/endpointcheck"
	"causeway/internal/wait/hedge"
	"causeway/internal/wait/rtt"
	"causeway/tunnel/transit"
)

// probeTimeout limits each step of a probe.
const probeTimeout = 3 * time.Second

// prober probes the endpoints of one cluster.
type prober struct {
	network *Network
	to      string
	// RTT is 0 if it is unknown. record gets the RTT of each TLS handshake.
	RTT    time.Duration
	record func(time.Duration)
}

func (n *Network) ProberOf(cluster string) prober {
	return prober{n, cluster, n.RTT(cluster), n.estimateOf(cluster).Add}
}

// ProberOfStranger is for a cluster that has chosen its own name, so its RTT is not
// stored under that.
func (n *Network) ProberOfStranger(cluster string, rtt time.Duration) prober {
	return prober{n, cluster, rtt, func(time.Duration) {}}
}

func (p prober) Probe(endpoint string, config *tls.Config, report func(peercheck.Check)) Probe {
	return Probe{p, p.network.Self.Cluster, endpoint, config, report}
}

// Probe checks one endpoint in steps: name resolution, TCP and TLS. It reports
// each step when it ends, and the steps after a failure as skipped.
type Probe struct {
	prober
	from     string
	endpoint string
	config   *tls.Config
	report   func(peercheck.Check)
}

// Open runs the steps and returns the connection, on which no request has been
// sent.
func (p Probe) Open(ctx context.Context) (*tls.Conn, error) {
	host, port, err := net.SplitHostPort(p.endpoint)
	if err != nil {
		return nil, fmt.Errorf("endpoint %.100q is not host:port", p.endpoint)
	}
	addresses, err := p.resolve(ctx, host)
	if err != nil {
		p.skip(peercheck.CheckTCP, peercheck.CheckTLS)
		return nil, err
	}
	conn, err := p.connect(ctx, addresses, port)
	if err != nil {
		p.skip(peercheck.CheckTLS)
		return nil, err
	}
	return p.Secure(ctx, conn)
}

// OpenAsGuest is open for a transit port.
func (p Probe) OpenAsGuest(ctx context.Context, key []byte) (*tls.Conn, error) {
	var conn net.Conn
	timeout := rtt.Timeout(probeTimeout, p.RTT, 3) // TCP, TLS and the request for a stream
	err := p.Step(ctx, peercheck.CheckTransitPort, timeout, func(context.Context) (detail string, err error) {
		conn, err = p.network.enterAsGuest(ctx, p.endpoint, key, timeout)
		return "it accepts the token", err
	})
	if err != nil {
		return nil, err
	}
	return p.Secure(ctx, conn)
}

// Step runs a step that opens a connection, and reports its result.
func (p Probe) Step(
	ctx context.Context, name string, timeout time.Duration, do func(context.Context) (detail string, err error),
) error {
	return p.finish(name, endpointcheck.Connect(ctx, timeout, do))
}

func (p Probe) finish(name string, r endpointcheck.Result) error {
	c := peercheck.Check{
		Name: name, From: p.from, To: p.to, Target: p.endpoint + "/tcp",
		Outcome: peercheck.OK, Detail: r.Detail, Took: r.Took,
	}
	if r.Err != nil {
		c.Outcome, c.Detail, c.Cause = peercheck.Failed, nodelink.Sanitize(r.Err.Error()), causeOf(name, r)
		c.Code = peercheck.CodeOf(r.Err)
		p.report(c)
		return &CheckError{c, r.Err}
	}
	p.report(c)
	return nil
}

func (p Probe) skip(names ...string) {
	for _, name := range names {
		p.report(peercheck.Check{
			Name: name, From: p.from, To: p.to, Target: p.endpoint + "/tcp", Outcome: peercheck.Skipped,
		})
	}
}

func (p Probe) resolve(ctx context.Context, host string) (addresses []string, err error) {
	if net.ParseIP(host) != nil {
		p.report(peercheck.Check{
			Name: peercheck.CheckName, From: p.from, To: p.to, Target: p.endpoint + "/tcp", Outcome: peercheck.Skipped,
			Detail: "already an IP address",
		})
		return []string{host}, nil
	}
	addresses, r := endpointcheck.Resolve(ctx, probeTimeout, host)
	return addresses, p.finish(peercheck.CheckName, r)
}

func (p Probe) connect(ctx context.Context, addresses []string, port string) (conn net.Conn, err error) {
	err = p.Step(ctx, peercheck.CheckTCP, rtt.DialTimeout(probeTimeout, p.RTT), func(ctx context.Context) (string, error) {
		type attempt struct {
			conn net.Conn
			err  error
		}
		attempts, ok := hedge.First(ctx, addresses, func(ctx context.Context, address string) (attempt, bool) {
			conn, err := p.network.Dial(ctx, "tcp", net.JoinHostPort(address, port))
			return attempt{conn, err}, err == nil
		}, func(late attempt) { late.conn.Close() })
		last := attempts[len(attempts)-1]
		if !ok {
			return "", last.err
		}
		conn = last.conn
		return "connected to " + conn.RemoteAddr().String(), nil
	})
	return conn, err
}

func (p Probe) Secure(ctx context.Context, conn net.Conn) (*tls.Conn, error) {
	secured, r := endpointcheck.TLS(ctx, rtt.Timeout(probeTimeout, p.RTT, 1), rtt.Measure(conn, p.record), p.config)
	return secured, p.finish(peercheck.CheckTLS, r)
}

// ProbeStore probes the endpoints of a cluster's etcd until one works. It reads
// nothing, because it has no client certificate yet.
func (p prober) ProbeStore(ctx context.Context, of preflight.Side, report func(peercheck.Check)) error {
	authority, err := pki.ParseCert(of.AuthorityPEM)
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	roots.AddCert(authority)
	open := func(ctx context.Context, endpoint string, report func(peercheck.Check)) (net.Conn, error) {
		config := &tls.Config{
			MinVersion: tls.VersionTLS12, RootCAs: roots, ServerName: hostport.Host(endpoint), NextProtos: []string{"h2"},
			Time: p.network.Now,
		}
		if len(of.StoreNames) > 0 {
			config.InsecureSkipVerify = true
			config.VerifyConnection = func(state tls.ConnectionState) error {
				return records.VerifyStoreChain(of.AuthorityPEM, of.StoreNames, state.PeerCertificates, p.network.Now())
			}
		}
		return p.Probe(endpoint, config, report).Open(ctx)
	}
	if err := ProbeAny(ctx, hostport.OfStore(of.Store), report, open); err != nil {
		return fmt.Errorf("%s's etcd cannot be reached: %w", of.Info.Name, err)
	}
	return nil
}

// ProbeTransit connects to a cluster's transit port. Without a key, it can
// check only TCP.
func (p prober) ProbeTransit(ctx context.Context, endpoints []string, report func(peercheck.Check)) error {
	open := func(ctx context.Context, endpoint string, report func(peercheck.Check)) (net.Conn, error) {
		p := p.Probe(endpoint, nil, report)
		if proxy, err := p.network.proxyFor(ctx, endpoint); err != nil {
			return nil, err
		} else if proxy != nil {
			return p.connectThrough(ctx, proxy)
		}
		host, port, _ := net.SplitHostPort(endpoint) // validated by preflight.ParseSide
		addresses, err := p.resolve(ctx, host)
		if err != nil {
			return nil, err
		}
		return p.connect(ctx, addresses, port)
	}
	return ProbeAny(ctx, endpoints, report, open)
}

// ProbeAny tries endpoints until one works, and otherwise returns the first
// one's error.
func ProbeAny(
	ctx context.Context, endpoints []string, report func(peercheck.Check),
	open func(context.Context, string, func(peercheck.Check)) (net.Conn, error),
) error {
	type attempt struct {
		checks []peercheck.Check
		err    error
	}
	attempts, ok := hedge.First(ctx, endpoints, func(ctx context.Context, endpoint string) (a attempt, ok bool) {
		conn, err := open(ctx, endpoint, func(c peercheck.Check) { a.checks = append(a.checks, c) })
		a.err = err
		if err == nil {
			_ = conn.Close() // nothing was sent
		}
		return a, err == nil
	}, nil)
	for _, a := range attempts {
		for _, c := range a.checks {
			report(c)
		}
	}
	switch {
	case ok:
		return nil
	case len(attempts) == 0:
		return errors.New("there is no address")
	}
	return attempts[0].err
}

// CheckError is a failed check.
type CheckError struct {
	peercheck.Check
	Err error
}

func (e *CheckError) Error() string {
	text := fmt.Sprintf("%s to %s: %s", e.Name, e.Target, e.Detail)
	if e.Cause != "" {
		text += ": " + e.Cause
	}
	return text
}

func (e *CheckError) Unwrap() error { return e.Err }

// causeOf returns the likely cause of a failure and its fix. It adds the causes
// that only the peering handshake has.
func causeOf(check string, r endpointcheck.Result) string {
	switch err := r.Err; {
	case errors.Is(err, context.Canceled), check == peercheck.CheckHub: // A hub's error has the fix.
		return ""
	case errors.Is(err, transit.ErrProxyDenied): // The error has the fix.
		return ""
	case errors.Is(err, transit.ErrProxy):
		return "check transit.proxy, and that the proxy can reach this address"
	case errors.Is(err, transit.ErrRejected):
		return "the token is used, expired or deleted, or the address belongs to another cluster: create a new token"
	case check == peercheck.CheckTransitPort:
		return "a firewall drops the traffic, or the load balancer reaches no transit node"
	case errors.Is(err, nodelink.ErrOwnNode):
		return "the clusters use the same addresses, so they need public addresses or transit nodes"
	case errors.Is(err, nodelink.ErrOtherCA):
		return "compare the fingerprint with clustermesh certs in that cluster; if it has a new CA, use a new token"
	}
	return r.Cause
}
