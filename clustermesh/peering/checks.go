package peering

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"syscall"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/identity/pki"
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

// step runs one step and reports its result.
func (p probe) step(
	ctx context.Context, name string, timeout time.Duration, do func(context.Context) (detail string, err error),
) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	began := time.Now()
	detail, err := do(ctx)
	c := Check{
		Name: name, From: p.from, To: p.to, Target: p.endpoint + "/tcp", Outcome: OK, Detail: detail,
		Took: time.Since(began),
	}
	if err != nil {
		c.Outcome, c.Detail, c.Cause = Failed, sanitize(err.Error()), causeOf(name, err)
		if timedOut(err) {
			c.Detail = fmt.Sprintf("no response within %s", c.Took.Round(100*time.Millisecond))
		}
		p.report(c)
		return &checkError{c, err}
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
	err = p.step(ctx, CheckName, probeTimeout, func(ctx context.Context) (string, error) {
		addresses, err = net.DefaultResolver.LookupHost(ctx, host)
		return strings.Join(addresses, ", "), err
	})
	return addresses, err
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

func (p probe) secure(ctx context.Context, conn net.Conn) (secured *tls.Conn, err error) {
	conn = rtt.Measure(conn, p.record)
	err = p.step(ctx, CheckTLS, rtt.Timeout(probeTimeout, p.rtt, 1), func(ctx context.Context) (string, error) {
		var server tls.ConnectionState
		if secured, server, err = tlsHandshake(ctx, conn, p.config); err != nil {
			return "", err
		}
		return fmt.Sprintf("%s, valid until %s", tls.VersionName(server.Version),
			formatTime(server.PeerCertificates[0].NotAfter)), nil
	})
	if err != nil {
		conn.Close()
		return nil, err
	}
	return secured, nil
}

// tlsHandshake runs a TLS handshake to authenticate the server. A server that
// requires a client certificate, when there is none yet, rejects the client
// after presenting its own. With TLS 1.3 the client's handshake is complete by
// then. With TLS 1.2 it fails, and that error is ignored.
func tlsHandshake(
	ctx context.Context, conn net.Conn, config *tls.Config,
) (secured *tls.Conn, server tls.ConnectionState, err error) {
	config = config.Clone()
	verify, wanted := config.VerifyConnection, false
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if verify != nil {
			if err := verify(state); err != nil {
				return err
			}
		}
		server = state
		return nil
	}
	if config.GetClientCertificate == nil {
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			wanted = true
			return &tls.Certificate{}, nil
		}
	}
	secured = tls.Client(conn, config)
	err = secured.HandshakeContext(ctx)
	if wanted && server.Version == tls.VersionTLS12 && ctx.Err() == nil {
		err = nil
	}
	return secured, server, err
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
		if a.err = err; err == nil {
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

func timedOut(err error) bool {
	return errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded)
}

// causeOf returns the likely cause of a failure and its fix.
func causeOf(check string, err error) string {
	var invalid x509.CertificateInvalidError
	var unknown x509.UnknownAuthorityError
	var hosts x509.HostnameError
	var notTLS tls.RecordHeaderError
	switch {
	case errors.Is(err, context.Canceled), check == CheckHub: // A hub's error has the fix.
		return ""
	case errors.Is(err, transit.ErrProxyDenied): // The error has the fix.
		return ""
	case errors.Is(err, transit.ErrProxy):
		return "check transit.proxy, and that the proxy can reach this address"
	case check == CheckName:
		return "the name does not resolve: use an IP address, or a name that this node's DNS resolves"
	case errors.Is(err, transit.ErrRejected):
		return "the token is used, expired or deleted, or the address belongs to another cluster: create a new token"
	case check == CheckTransitPort:
		return "a firewall drops the traffic, or the load balancer reaches no transit node"
	case errors.Is(err, nodelink.ErrOwnNode):
		return "the clusters use the same addresses, so they need public addresses or transit nodes"
	case errors.Is(err, nodelink.ErrOtherCA):
		return "compare the fingerprint with clustermesh certs in that cluster; if it has a new CA, use a new token"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "nothing is listening: check that the server is running on this port"
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return "this node has no route to it"
	case timedOut(err) && check == CheckTLS:
		return "the port is open, but the server hangs, or the path drops large packets or many packets"
	case timedOut(err):
		return "a firewall or security group drops the packets, or no host has this address: " +
			"allow this port between the clusters' nodes"
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return "the certificate has expired, or a clock is wrong: compare the clocks with date, " +
			"and synchronize them with NTP"
	case errors.As(err, &unknown):
		return "the server's certificate is not signed by the cluster's CA: " +
			"check which certificate the server was started with"
	case errors.As(err, &hosts):
		return "the server's certificate does not cover this name or address: add it to the certificate, " +
			"or use another in peering.storeEndpoints"
	case errors.As(err, &notTLS):
		return "the server does not speak TLS: check the port"
	case errors.Is(err, syscall.ECONNRESET), check == CheckTLS:
		return "the server or a middlebox closed the connection: check the remote agent's log"
	}
	return ""
}
