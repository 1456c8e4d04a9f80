package peering

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"time"

	"causeway/clustermesh/internal/nodelink"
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
	network *network
	to      string
	// rtt is 0 if it is unknown. record gets the RTT of each TLS handshake.
	rtt    time.Duration
	record func(time.Duration)
}

func (n *network) proberOf(cluster string) prober {
	return prober{n, cluster, n.rttTo(cluster), n.estimateOf(cluster).Add}
}

// proberOfStranger is for a cluster that has chosen its own name, so its RTT is not
// stored under that.
func (n *network) proberOfStranger(cluster string, rtt time.Duration) prober {
	return prober{n, cluster, rtt, func(time.Duration) {}}
}

func (p prober) probe(endpoint string, config *tls.Config, report func(Check)) probe {
	return probe{p, p.network.Self.Cluster, endpoint, config, report}
}

// probe checks one endpoint in steps: name resolution, TCP and TLS. It reports
// each step when it ends, and the steps after a failure as skipped.
type probe struct {
	prober
	from     string
	endpoint string
	config   *tls.Config
	report   func(Check)
}

// open runs the steps and returns the connection, on which no request has been
// sent.
func (p probe) open(ctx context.Context) (*tls.Conn, error) {
	host, port, err := net.SplitHostPort(p.endpoint)
	if err != nil {
		return nil, fmt.Errorf("endpoint %.100q is not host:port", p.endpoint)
	}
	addresses, err := p.resolve(ctx, host)
	if err != nil {
		p.skip(CheckTCP, CheckTLS)
		return nil, err
	}
	conn, err := p.connect(ctx, addresses, port)
	if err != nil {
		p.skip(CheckTLS)
		return nil, err
	}
	return p.secure(ctx, conn)
}

// openAsGuest is open for a transit port.
func (p probe) openAsGuest(ctx context.Context, key []byte) (*tls.Conn, error) {
	var conn net.Conn
	timeout := rtt.Timeout(probeTimeout, p.rtt, 3) // TCP, TLS and the request for a stream
	err := p.step(ctx, CheckTransitPort, timeout, func(context.Context) (detail string, err error) {
		conn, err = p.network.enterAsGuest(ctx, p.endpoint, key, timeout)
		return "it accepts the token", err
	})
	if err != nil {
		return nil, err
	}
	return p.secure(ctx, conn)
}

// step runs a step that opens a connection, and reports its result.
func (p probe) step(
	ctx context.Context, name string, timeout time.Duration, do func(context.Context) (detail string, err error),
) error {
	return p.finish(name, endpointcheck.Connect(ctx, timeout, do))
}

func (p probe) finish(name string, r endpointcheck.Result) error {
	c := Check{
		Name: name, From: p.from, To: p.to, Target: p.endpoint + "/tcp", Outcome: OK, Detail: r.Detail, Took: r.Took,
	}
	if r.Err != nil {
		c.Outcome, c.Detail, c.Cause = Failed, nodelink.Sanitize(r.Err.Error()), causeOf(name, r)
		c.Code = CheckCode(r.Err)
		p.report(c)
		return &checkError{c, r.Err}
	}
	p.report(c)
	return nil
}

func (p probe) skip(names ...string) {
	for _, name := range names {
		p.report(Check{Name: name, From: p.from, To: p.to, Target: p.endpoint + "/tcp", Outcome: Skipped})
	}
}

func (p probe) resolve(ctx context.Context, host string) (addresses []string, err error) {
	if net.ParseIP(host) != nil {
		p.report(Check{
			Name: CheckName, From: p.from, To: p.to, Target: p.endpoint + "/tcp", Outcome: Skipped,
			Detail: "already an IP address",
		})
		return []string{host}, nil
	}
	addresses, r := endpointcheck.Resolve(ctx, probeTimeout, host)
	return addresses, p.finish(CheckName, r)
}

func (p probe) connect(ctx context.Context, addresses []string, port string) (conn net.Conn, err error) {
	err = p.step(ctx, CheckTCP, rtt.DialTimeout(probeTimeout, p.rtt), func(ctx context.Context) (string, error) {
		type attempt struct {
			conn net.Conn
			err  error
		}
		attempts, ok := hedge.First(ctx, addresses, func(ctx context.Context, address string) (attempt, bool) {
			conn, err := p.network.dial(ctx, "tcp", net.JoinHostPort(address, port))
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

func (p probe) secure(ctx context.Context, conn net.Conn) (*tls.Conn, error) {
	secured, r := endpointcheck.TLS(ctx, rtt.Timeout(probeTimeout, p.rtt, 1), rtt.Measure(conn, p.record), p.config)
	return secured, p.finish(CheckTLS, r)
}

// probeStore probes the endpoints of a cluster's etcd until one works. It reads
// nothing, because it has no client certificate yet.
func (p prober) probeStore(ctx context.Context, of side, report func(Check)) error {
	authority, err := pki.ParseCert(of.pem)
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	roots.AddCert(authority)
	open := func(ctx context.Context, endpoint string, report func(Check)) (net.Conn, error) {
		config := &tls.Config{
			MinVersion: tls.VersionTLS12, RootCAs: roots, ServerName: hostOf(endpoint), NextProtos: []string{"h2"},
			Time: p.network.Now,
		}
		if len(of.storeNames) > 0 {
			config.InsecureSkipVerify = true
			config.VerifyConnection = func(state tls.ConnectionState) error {
				return verifyStore(of.pem, of.storeNames, state.PeerCertificates, p.network.Now())
			}
		}
		return p.probe(endpoint, config, report).open(ctx)
	}
	if err := probeAny(ctx, storeHostPorts(of.store), report, open); err != nil {
		return fmt.Errorf("%s's etcd cannot be reached: %w", of.info.Name, err)
	}
	return nil
}

// probeTransit connects to a cluster's transit port. Without a key, it can
// check only TCP.
func (p prober) probeTransit(ctx context.Context, endpoints []string, report func(Check)) error {
	open := func(ctx context.Context, endpoint string, report func(Check)) (net.Conn, error) {
		p := p.probe(endpoint, nil, report)
		if proxy, err := p.network.proxyFor(ctx, endpoint); err != nil {
			return nil, err
		} else if proxy != nil {
			return p.connectThrough(ctx, proxy)
		}
		host, port, _ := net.SplitHostPort(endpoint) // validated by parseSide
		addresses, err := p.resolve(ctx, host)
		if err != nil {
			return nil, err
		}
		return p.connect(ctx, addresses, port)
	}
	return probeAny(ctx, endpoints, report, open)
}

// probeAny tries endpoints until one works, and otherwise returns the first
// one's error.
func probeAny(
	ctx context.Context, endpoints []string, report func(Check),
	open func(context.Context, string, func(Check)) (net.Conn, error),
) error {
	type attempt struct {
		checks []Check
		err    error
	}
	attempts, ok := hedge.First(ctx, endpoints, func(ctx context.Context, endpoint string) (a attempt, ok bool) {
		conn, err := open(ctx, endpoint, func(c Check) { a.checks = append(a.checks, c) })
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

// checkError is a failed check.
type checkError struct {
	Check
	err error
}

func (e *checkError) Error() string {
	text := fmt.Sprintf("%s to %s: %s", e.Name, e.Target, e.Detail)
	if e.Cause != "" {
		text += ": " + e.Cause
	}
	return text
}

func (e *checkError) Unwrap() error { return e.err }

// causeOf returns the likely cause of a failure and its fix. It adds the causes
// that only the peering handshake has.
func causeOf(check string, r endpointcheck.Result) string {
	switch err := r.Err; {
	case errors.Is(err, context.Canceled), check == CheckHub: // A hub's error has the fix.
		return ""
	case errors.Is(err, transit.ErrProxyDenied): // The error has the fix.
		return ""
	case errors.Is(err, transit.ErrProxy):
		return "check transit.proxy, and that the proxy can reach this address"
	case errors.Is(err, transit.ErrRejected):
		return "the token is used, expired or deleted, or the address belongs to another cluster: create a new token"
	case check == CheckTransitPort:
		return "a firewall drops the traffic, or the load balancer reaches no transit node"
	case errors.Is(err, nodelink.ErrOwnNode):
		return "the clusters use the same addresses, so they need public addresses or transit nodes"
	case errors.Is(err, nodelink.ErrOtherCA):
		return "compare the fingerprint with clustermesh certs in that cluster; if it has a new CA, use a new token"
	}
	return r.Cause
}
