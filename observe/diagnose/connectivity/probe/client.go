package probe

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"causeway/internal/wait/rtt"
)

// maxRequests makes it unlikely, below 1e-12, that random balancing misses one
// of four servers.
const maxRequests = 100

// reachAll repeats a request until all servers have responded. Any failure ends
// the attempt.
func (p Probe) reachAll(request func() (response, error)) error {
	missing := slices.Clone(p.Servers)
	for range maxRequests {
		r, err := request()
		switch {
		case err != nil:
			return brief(err)
		case !slices.Contains(p.Servers, r.Server):
			return fmt.Errorf("the response came from %q, not from %s", r.Server, strings.Join(p.Servers, " or "))
		case p.Source.IsValid() && r.Source != p.Source:
			return wrongSource{fmt.Errorf("the server saw the source address %s, not %s", r.Source, p.Source)}
		}
		missing = slices.DeleteFunc(missing, func(s string) bool { return s == r.Server })
		if len(missing) == 0 {
			return nil
		}
	}
	return fmt.Errorf("none of %d requests reached %s", maxRequests, strings.Join(missing, " or "))
}

// brief removes the addresses, which the report already has.
func brief(err error) error {
	var op *net.OpError
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return errors.New("timed out")
	case errors.As(err, &op):
		return op.Err
	}
	return err
}

func dial(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	d := net.Dialer{Timeout: requestTimeout}
	return d.DialContext(ctx, network, to.String())
}

func exchangeTCP(ctx context.Context, to netip.AddrPort, size int) (response, error) {
	began := time.Now()
	conn, err := dial(ctx, "tcp", to)
	if err != nil {
		return response{}, err
	}
	defer conn.Close()
	return exchangeHTTP(conn, size, time.Since(began))
}

// lossyWindow is about what TCP sends per round trip at 5 % loss, in bytes.
const lossyWindow = 8 << 10

// exchangeHTTP uses a socket directly, because an http.Client may open another.
// measured is the RTT to the server, or 0 if it is unknown.
func exchangeHTTP(conn net.Conn, size int, measured time.Duration) (r response, err error) {
	req, err := http.NewRequest(http.MethodPost, "http://probe/", bytes.NewReader(make([]byte, size)))
	if err != nil {
		return r, err
	}
	timeout := requestTimeout
	if size > 0 {
		timeout *= 2 // slow start takes several round trips
	}
	_ = conn.SetDeadline(time.Now().Add(rtt.Timeout(timeout, measured, 1+size/lossyWindow)))
	if err := req.Write(conn); err != nil {
		return r, err
	}
	resp, err := http.ReadResponse(bufio.NewReader(conn), req)
	if err != nil {
		return r, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, minDatagram))
	if err != nil {
		return r, err
	}
	if resp.StatusCode != http.StatusOK {
		return r, fmt.Errorf("HTTP status %d", resp.StatusCode)
	}
	return decode(body, size)
}

func exchangeUDP(ctx context.Context, to netip.AddrPort, size int) (response, error) {
	conn, err := dial(ctx, "udp", to)
	if err != nil {
		return response{}, err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(requestTimeout))
	buf := make([]byte, size)
	copy(buf, magic)
	if _, err := conn.Write(buf); err != nil {
		return response{}, err
	}
	n, err := conn.Read(buf)
	if err != nil {
		return response{}, err
	}
	return decode(buf[:n], size)
}

func decode(text []byte, sent int) (r response, err error) {
	if json.Unmarshal(text, &r) != nil || r.Server == "" {
		return r, errors.New("the response is not from a probe pod")
	}
	if r.Bytes != int64(sent) {
		return r, fmt.Errorf("the server received %d of %d bytes", r.Bytes, sent)
	}
	return r, nil
}

// largeUDP sends the largest packet that the pod may. On a narrower path the
// first attempt gets an ICMP error, and the kernel fragments the next.
func (p Probe) largeUDP(ctx context.Context) (mtu int, err error) {
	if mtu, err = interfaceMTU(ctx, p.Address); err != nil {
		return 0, err
	}
	headers := 20 + 8
	if p.Address.Addr().Is6() {
		headers = 40 + 8
	}
	return mtu, p.reachAll(func() (response, error) { return exchangeUDP(ctx, p.Address, mtu-headers) })
}

// interfaceMTU returns the MTU of the interface that has the source address for
// a destination, at most the size of an IPv4 packet.
func interfaceMTU(ctx context.Context, to netip.AddrPort) (int, error) {
	conn, err := dial(ctx, "udp", to)
	if err != nil {
		return 0, brief(err)
	}
	defer conn.Close()
	source := conn.LocalAddr().(*net.UDPAddr).IP
	interfaces, err := net.Interfaces()
	if err != nil {
		return 0, err
	}
	for _, i := range interfaces {
		addresses, _ := i.Addrs()
		for _, a := range addresses {
			if prefix, ok := a.(*net.IPNet); ok && prefix.IP.Equal(source) {
				return min(i.MTU, 1<<16-1), nil
			}
		}
	}
	return 0, fmt.Errorf("no interface has the address %s", source)
}

func (p Probe) throughProxy(ctx context.Context) error {
	conn, err := dial(ctx, "tcp", p.Address)
	if err != nil {
		return brief(err)
	}
	defer conn.Close()
	return p.reachAll(func() (response, error) {
		r, err := exchangeHTTP(conn, 0, 0) // the connection ends at the proxy
		if err == nil && !r.Proxied {
			err = errors.New("the request bypassed the L7 proxy")
		}
		return r, err
	})
}

// denied tells a policy from an outage by the open port, which must respond
// before and after the connection that fails.
func (p Probe) denied(ctx context.Context, open uint16) error {
	control := func() error {
		err := p.reachAll(func() (response, error) { return exchangeTCP(ctx, netip.AddrPortFrom(p.Address.Addr(), open), 0) })
		if err != nil {
			return fmt.Errorf("port %d, which the policy allows, failed: %w", open, err)
		}
		return nil
	}
	if err := control(); err != nil {
		return err
	}
	if conn, err := dial(ctx, "tcp", p.Address); err == nil {
		_ = conn.Close()
		return errors.New("connected although the policy denies it")
	}
	return control()
}

func (p Probe) lookup(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*requestTimeout)
	defer cancel()
	network := "ip4"
	if slices.ContainsFunc(p.Addresses, netip.Addr.Is6) {
		network = "ip6"
	}
	got, err := net.DefaultResolver.LookupNetIP(ctx, network, p.Name)
	if err != nil {
		return briefDNS(err)
	}
	for i := range got {
		got[i] = got[i].Unmap()
	}
	slices.SortFunc(got, netip.Addr.Compare)
	if want := slices.SortedFunc(slices.Values(p.Addresses), netip.Addr.Compare); !slices.Equal(got, want) {
		return fmt.Errorf("resolves to %v, not to %v", got, want)
	}
	return nil
}

var errNoRecord = errors.New("no such record")

func (p Probe) zone(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := net.DefaultResolver.LookupTXT(ctx, p.Name)
	err = briefDNS(err)
	if err == errNoRecord {
		return final{err}
	}
	return err
}

func briefDNS(err error) error {
	var failure *net.DNSError
	switch {
	case !errors.As(err, &failure):
		return err
	case failure.IsNotFound:
		return errNoRecord
	}
	return fmt.Errorf("DNS server %s: %s", failure.Server, failure.Err)
}
