package hostservices

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/observe/api"
	"causeway/tunnel/host"
)

const (
	checkInterval = time.Second
	// defaultTimeout lets the kernel resend a SYN once. With checkInterval and
	// failureThreshold, a hung server is unready after at most 4 s.
	defaultTimeout   = 1500 * time.Millisecond
	failureThreshold = 2

	minTimeout, maxTimeout = 100 * time.Millisecond, 10 * time.Second
)

// errNoListener is certain, so it needs no second check.
var errNoListener = errors.New("nothing listens")

// check returns why the server cannot take clients of one family, or nil.
func check(ctx context.Context, s *spec, ep identity.Endpoint, forwards []identity.Forward) error {
	if len(forwards) == 0 {
		return fmt.Errorf("%w on a known IP of this family: set --address", errNoListener)
	}
	timeout, err := time.ParseDuration(s.Health.Timeout)
	if err != nil {
		timeout = defaultTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for _, f := range forwards {
		if err := checkPort(ctx, ep, f); err != nil {
			return err
		}
	}
	if s.Health.HTTP == "" {
		return nil
	}
	i := slices.IndexFunc(forwards, func(f identity.Forward) bool { return f.Protocol == l4.TCP && f.Port == s.Health.Port })
	ip := forwards[max(i, 0)].To.Addr()
	if i < 0 { // An admin port is often on 127.0.0.1 only.
		if bound, _ := datapath.Listeners(l4.TCP, s.Health.Port); !accepts(bound, ip) && accepts(bound, loopback) {
			ip = loopback
		}
	}
	return checkHTTP(ctx, "http://"+netip.AddrPortFrom(ip, s.Health.Port).String()+s.Health.HTTP)
}

// checkPort probes TCP along the clients' path. UDP has no probe that every server responds
// to, so an open socket must do. The TCP probe does not complete the handshake, so the server
// logs nothing.
func checkPort(ctx context.Context, ep identity.Endpoint, f identity.Forward) (failed error) {
	if f.Protocol == l4.TCP {
		failed = host.ProbeAsForwarder(ctx, ep, f.To)
		if failed == nil {
			return nil
		}
	}
	bound, err := datapath.Listeners(f.Protocol, f.Port)
	if err != nil {
		return errors.Join(failed, err)
	}
	return explain(f, bound, failed)
}

// explain combines a port's listeners with the result of its probe. It only suggests a
// loopback address. If the agent fell back to one by itself, a stopped reverse proxy would
// expose the server behind it.
func explain(f identity.Forward, bound []netip.Addr, failed error) error {
	socket := socketName(f.Protocol, f.Port)
	switch {
	case len(bound) == 0:
		return fmt.Errorf("%w on port %s: start the server", errNoListener, socket)
	case accepts(bound, f.To.Addr()) && failed == nil:
		return nil
	case accepts(bound, f.To.Addr()):
		return fmt.Errorf("the server listens on %s, but connections fail (%w): check its load, "+
			"and that the host's firewall accepts the interfaces %s*", f.To, rootCause(failed), host.ForwarderLinks)
	}
	fix := "make the server listen on all " + string(identity.FamilyOf(f.To.Addr())) + " addresses"
	if i := slices.IndexFunc(bound, func(a netip.Addr) bool {
		return a.Is4() == f.To.Addr().Is4() && a != netip.IPv6Loopback()
	}); i >= 0 {
		fix += ", or expose it with --address " + bound[i].String()
		if bound[i].IsLoopback() {
			fix += " (" + api.LoopbackRisk + ")"
		}
	}
	return fmt.Errorf("%w on port %s of %s, only of %v: %s", errNoListener, socket, f.To.Addr(), bound, fix)
}

// rootCause omits the source port, which would make each failure a new one.
func rootCause(err error) error {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return err
}

// checkHTTP follows no redirect and uses no proxy.
func checkHTTP(ctx context.Context, url string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	request.Header.Set("User-Agent", "causeway-health-check")
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return fmt.Errorf("GET %s: %w", url, rootCause(err))
	}
	defer response.Body.Close()
	if response.StatusCode < http.StatusOK || response.StatusCode >= http.StatusBadRequest {
		return fmt.Errorf("GET %s returned status %d", url, response.StatusCode)
	}
	return nil
}
