package e2e

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/miekg/dns"

	"causeway/internal/wait"
	"causeway/testbed"
)

// soakSilence is how long a denied request gets to pass.
const soakSilence = 2 * time.Second

// soakProbe is a request on a new connection.
type soakProbe struct {
	kind, from string
	denied     bool
	// try returns nil if the request was served.
	try func(context.Context) error
}

// verify sends the request once, and returns an error for the wrong outcome.
func (p soakProbe) verify(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, soakTimeout)
	defer cancel()
	if !p.denied {
		return p.try(ctx)
	}
	ctx, cancel = context.WithTimeout(ctx, soakSilence)
	defer cancel()
	if err := p.try(ctx); err == nil || errors.Is(err, errWrongWorkload) {
		return errors.Join(errors.New("a denied request passed"), err)
	}
	return nil
}

func (s *soakBed) probes() (all []soakProbe) {
	for i, client := range s.clients {
		all = append(append(all, s.clientProbes(client)...), s.strangerProbes(s.strangers[i])...)
	}
	for _, node := range soakGateways {
		all = append(all, soakProbe{"gateway", node, false, s.toGateway(node, "http/1.1").request("GET", "web")})
	}
	for _, p := range s.strangers {
		site := s.toService(p, "site", backendPort).request("GET", "worker")
		all = append(all, soakProbe{"autoscaled VMs", p.String(), false, site})
		all = append(all, s.cartProbes(p)...)
	}
	// No policy selects these pods, so only the scope separates them.
	west := s.strangers[2]
	north := s.strangers[4]
	return append(all,
		soakProbe{"peer without a scope", "west", false, s.toAddress(west, s.hidden.ip, backendPort).request("GET", "hidden")},
		soakProbe{"outside the scope", "north", true, s.toAddress(north, s.hidden.ip, backendPort).connect},
		soakProbe{"from the VM", soakVM, false, func(context.Context) error {
			return s.sh(soakVM, "curl -fsS -m 120 http://web.default.svc.cluster.local/")
		}})
}

func (p *matrixPod) String() string { return p.name + " on " + p.cluster + "/" + p.node }

func (s *soakBed) clientProbes(p *matrixPod) []soakProbe {
	from := p.String()
	return []soakProbe{
		{"L4 Service", from, false, s.toService(p, "db", 80).request("GET", "db")},
		{"HTTP rule", from, false, s.toService(p, "web", 80).request("GET", "web")},
		{"lb-l7 Service", from, false, s.toService(p, "web-l7", 80).request("GET", "web")},
		{"to the VM", from, false, s.toService(p, "vm", 80).request("GET", soakVM)},
		{"FQDN rule", from, false, func(ctx context.Context) error {
			// Names are cached for an hour, so ever new ones would look like a leak.
			if err := s.lookUp(ctx, p, fmt.Sprintf("api-%d.example.", rand.N(8))); err != nil {
				return err
			}
			return s.toAddress(p, s.external.ip, backendPort).request("GET", "external")(ctx)
		}},
		{"HTTP rule", from, true, s.toService(p, "web", 80).request("DELETE", "web")},
		{"HTTP rule behind lb-l7", from, true, s.toService(p, "web-l7", 80).request("DELETE", "web")},
		{"DNS rule", from, true, func(ctx context.Context) error { return s.lookUp(ctx, p, "api.test.") }},
		{"FQDN rule", from, true, s.toAddress(p, s.unlisted, backendPort).connect},
	}
}

func (s *soakBed) strangerProbes(p *matrixPod) []soakProbe {
	from := p.String()
	return []soakProbe{
		{"L4 Service", from, true, s.toService(p, "db", 6379).connect},
		{"new backends", from, true, s.toService(p, "web", 80).connect},
		{"lb-l7 Service", from, true, s.toService(p, "web-l7", 80).request("GET", "web")},
		{"to the VM", from, true, s.toService(p, "vm", 6379).connect},
	}
}

// awaitProbes waits for each probe's outcome. Until restricted, all must pass.
func (s *soakBed) awaitProbes(probes []soakProbe, restricted bool) {
	s.Helper()
	var checks []func() error
	for _, p := range probes {
		p.denied = p.denied && restricted
		checks = append(checks, func() error {
			if err := s.retry(p.verify); err != nil {
				return fmt.Errorf("%s, %s: %w", p.kind, p.from, err)
			}
			return nil
		})
	}
	s.must(allAtOnce(checks...))
	s.Logf("%d probes have their outcome, restricted: %t", len(probes), restricted)
}

func (s *soakBed) sendProbe(p soakProbe) {
	kind := "allowed: " + p.kind
	if p.denied {
		kind = "denied: " + p.kind
	}
	s.journal.check(kind, p.from, func() error { return p.verify(s.Context()) })
}

// repeatProbe keeps its rate on a slow machine, because table use follows the rate.
func (s *soakBed) repeatProbe(ctx context.Context, p soakProbe) {
	period := 2 * time.Second
	if p.denied {
		period += soakSilence
	}
	for next := time.Now(); ctx.Err() == nil; next = next.Add(period) {
		wait.Sleep(ctx, time.Until(next)+rand.N(period))
		s.sendProbe(p)
	}
}

func (dial soakDialer) connect(ctx context.Context) error {
	conn, err := dial(ctx)
	if err == nil {
		conn.Close()
	}
	return err
}

var errWrongWorkload = errors.New("the request reached the wrong workload")

// workloadOf returns the workload of a server's name: db's are CLUSTER/NODE, and the
// others have a number after a hyphen, if there are several.
func workloadOf(server string) string {
	if strings.Contains(server, "/") {
		return "db"
	}
	workload, _, _ := strings.Cut(server, "-")
	return workload
}

// withSilenceLimit shortens an attempt that may go unanswered, so that it can be repeated.
func withSilenceLimit(try func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, soakSilence)
		defer cancel()
		return try(ctx)
	}
}

// request returns a function that requests several packets of data from a workload,
// without retries.
func (dial soakDialer) request(method, workload string) func(context.Context) error {
	const size = 3000
	return func(ctx context.Context) error {
		server, body, err := dial.roundTrip(ctx, method, fmt.Sprint("/bytes/", size))
		if (server != "" || err == nil) && workloadOf(server) != workload {
			return fmt.Errorf("%w: %q instead of %s", errWrongWorkload, server, workload)
		}
		if err == nil && len(body) != size {
			err = fmt.Errorf("the response is %.200q, want %d bytes", body, size)
		}
		return err
	}
}

// roundTrip makes one request on a new connection. Any status but 200 is an error.
func (dial soakDialer) roundTrip(ctx context.Context, method, path string) (server string, body []byte, err error) {
	conn, err := dial(ctx)
	if err != nil {
		return "", nil, err
	}
	defer conn.Close()

	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	fmt.Fprintf(conn, "%s %s HTTP/1.1\r\nHost: %s\r\n\r\n", method, path, soakSite)
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return "", nil, fmt.Errorf("from %s: %w", conn.LocalAddr(), err)
	}

	body, err = io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("from %s: %s %v %.200q", conn.LocalAddr(), response.Status, response.Header, body)
	}
	return response.Header.Get(testbed.ServedByHeader), body, err
}

// lookUp resolves a name. Like a resolver, it repeats a query that gets no response.
func (s *soakBed) lookUp(ctx context.Context, from *matrixPod, name string) error {
	conn, err := s.dialContext(ctx, from, "udp", netip.AddrPortFrom(s.dns.ip, 53))
	if err != nil {
		return err
	}
	defer conn.Close()
	for {
		reply, _, err := (&dns.Client{Timeout: 5 * time.Second}).
			ExchangeWithConnContext(ctx, new(dns.Msg).SetQuestion(name, dns.TypeA), &dns.Conn{Conn: conn})
		if err == nil && len(reply.Answer) == 0 {
			return fmt.Errorf("%s has no address: %s", name, dns.RcodeToString[reply.Rcode])
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) || ctx.Err() != nil {
			return err
		}
	}
}
