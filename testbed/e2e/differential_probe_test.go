package e2e

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"causeway/testbed/internal/host"
)

// probeResult is the outcome of one connection.
type probeResult struct {
	// responder is the peer that responded, or else err says why none did.
	responder string
	err       error
	// inspected is set if a policy's proxy terminated TLS.
	inspected bool
}

func (r probeResult) String() string {
	if r.responder != "" {
		return "a response from " + r.responder
	}
	if errors.Is(r.err, net.ErrClosed) || errors.Is(r.err, context.Canceled) || os.IsTimeout(r.err) {
		return "no response"
	}
	return fmt.Sprint("rejected: ", r.err)
}

func (p *diffPeer) connect(ctx context.Context, network string, to netip.AddrPort) (conn net.Conn, err error) {
	if p.sockets != nil {
		return p.sockets.dial(ctx, p.netns, network, to)
	}
	err = host.InNS(p.netns, func() (err error) {
		conn, err = new(net.Dialer).DialContext(ctx, network, to.String())
		return err
	})
	return conn, err
}

// probe makes one connection, and waits for its response until ctx ends.
func (b *diffBed) probe(ctx context.Context, c diffCase) (r probeResult) {
	network := "tcp"
	if c.content == sendsUDP || c.content == sendsQuery {
		network = "udp"
	}
	conn, err := c.from.connect(ctx, network, c.to)
	if err != nil {
		return probeResult{err: err}
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	switch c.content {
	case sendsUDP:
		r.responder, r.err = exchangeDatagram(conn)
	case sendsQuery:
		r.err = exchangeQuery(conn, c.host, c.to.Addr().Is6())
		if r.err == nil {
			r.responder = b.dns.name
		}
	case sendsHTTPS:
		// The certificate only shows who has terminated TLS.
		secure := tls.Client(conn, &tls.Config{
			ServerName: c.host, InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519},
		})
		r.err = secure.Handshake()
		if r.err == nil {
			origin, _ := pem.Decode([]byte(b.origin.cert))
			r.inspected = !slices.Equal(secure.ConnectionState().PeerCertificates[0].Raw, origin.Bytes)
			r.responder, r.err = exchangeRequest(secure, c)
		}
	default:
		r.responder, r.err = exchangeRequest(conn, c)
	}
	return r
}

func exchangeDatagram(conn net.Conn) (responder string, err error) {
	if _, err := conn.Write([]byte("?")); err != nil {
		return "", err
	}
	response := make([]byte, 128)
	n, err := conn.Read(response)
	return string(response[:n]), err
}

func exchangeQuery(conn net.Conn, name string, ipv6 bool) error {
	kind := dns.TypeA
	server := &dns.Conn{Conn: conn}
	if ipv6 {
		kind = dns.TypeAAAA
	}
	if err := server.WriteMsg(new(dns.Msg).SetQuestion(name+".", kind)); err != nil {
		return err
	}
	response, err := server.ReadMsg()
	if err == nil && len(response.Answer) == 0 {
		err = fmt.Errorf("%s without an address", dns.RcodeToString[response.Rcode])
	}
	return err
}

func exchangeRequest(conn net.Conn, c diffCase) (responder string, err error) {
	if _, err := fmt.Fprintf(conn, "%s %s HTTP/1.1\r\nHost: %s\r\n\r\n", c.method, c.path, c.host); err != nil {
		return "", err
	}
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("status %d, %q", response.StatusCode, body)
	}
	return string(body), nil
}

// probeUntil starts a probe again and again until done accepts a result, or for as
// long as pollBackoff. Earlier probes stay open, so a slow machine does not look like
// a denial, and neither does a Service that has chosen a denied backend.
func (b *diffBed) probeUntil(c diffCase, pollBackoff time.Duration, done func(probeResult) bool) (last probeResult) {
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithTimeout(b.Context(), pollBackoff)
	defer cancel()
	results := make(chan probeResult)
	again := time.NewTimer(0)
	pace := newPollBackoff()
	defer again.Stop()
	for last.err = context.DeadlineExceeded; ; {
		select {
		case <-again.C:
			probes.Go(func() {
				select {
				case results <- b.probe(ctx, c):
				case <-ctx.Done():
				}
			})
			// Without jitter, clients in step with a round robin always get one backend.
			again.Reset(silence/4 + rand.N(pace.next()))
		case r := <-results:
			if ctx.Err() != nil && r.responder == "" {
				return last
			}
			last = r
			if done(r) {
				return r
			}
		case <-ctx.Done():
			return last
		}
	}
}

// awaitTargets waits until every client reaches every backend of every target.
// A later failure is then due to a policy.
func (b *diffBed) awaitTargets() {
	var probes sync.WaitGroup
	for _, t := range b.targets {
		for _, from := range b.clients() {
			if !t.admits(from) || t.restricted {
				continue
			}
			probes.Go(func() {
				c := newDiffCase(from, t, sendsHTTP, b.ipv6())
				missing := slices.Clone(t.backends)
				last := b.probeUntil(c, 2*mayTake, func(r probeResult) bool {
					missing = slices.DeleteFunc(missing, func(p *diffPeer) bool { return p.name == r.responder })
					return len(missing) == 0
				})
				if len(missing) > 0 {
					b.Errorf("without policies, %s does not reach %s at %s: %s", from.name, missing[0].name, t.name, last)
				}
			})
		}
	}
	probes.Wait()
	if b.Failed() {
		b.FailNow()
	}
}
