package filter

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/routing"
)

func parseAddresses(list string) (all []netip.Addr) {
	for text := range strings.FieldsSeq(list) {
		all = append(all, netip.MustParseAddr(text))
	}
	return all
}

func TestExternalNamesReachOnlyServersOutside(t *testing.T) {
	var agentErr error
	n := Names{
		NodeLocal: isNodeLocal,
		Lookup:    func(_ context.Context, host string) ([]netip.Addr, error) { return parseAddresses(host), nil },
		Outside: func(_ context.Context, all []netip.Addr) ([]netip.Addr, error) {
			return slices.DeleteFunc(slices.Clone(all), netip.MustParsePrefix("10.244.0.0/16").Contains), agentErr
		},
	}
	check := func(found, known, want string) {
		t.Helper()
		got, final, err := n.resolve(t.Context(), found, parseAddresses(known))
		if !slices.Equal(got, parseAddresses(want)) || !final || (err == nil) != (found == want) {
			t.Errorf("%s: got %v, %t, %v; want %s", found, got, final, err, want)
		}
	}
	check("10.1.2.3 192.0.2.1 2001:db8::1", "", "10.1.2.3 192.0.2.1 2001:db8::1")
	check("127.0.0.1 ::1 ::ffff:127.0.0.1 0.0.0.0 :: fe80::1 224.0.0.1", "", "")
	check("169.254.169.254 fd00:ec2::254 fd00:ec2::254%eth0", "", "")
	check("10.244.1.2 ::ffff:10.244.1.3 192.0.2.1", "", "192.0.2.1")
	agentErr = errors.New("connection refused")
	check("192.0.2.1 192.0.2.2", "192.0.2.1 192.0.2.9", "192.0.2.1")
}

func TestExternalNameCache(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := New(t.Context(), Config{Table: balance.NewTable(), Log: slog.New(slog.DiscardHandler)})
		var records string
		var failure error
		f.Names.Lookup = func(context.Context, string) ([]netip.Addr, error) {
			time.Sleep(time.Millisecond)
			return parseAddresses(records), failure
		}
		x := newExternalName(&routing.Backend{External: "api.example:443"}, f.cfg.Table)
		after := func(wait time.Duration, want string) {
			t.Helper()
			time.Sleep(wait)
			var got []netip.AddrPort
			for _, e := range x.current(t.Context(), f).Endpoints() {
				got = append(got, e.Address())
			}
			if fmt.Sprint(got) != want {
				t.Errorf("after %v: got %v, want %s", wait, got, want)
			}
			time.Sleep(2 * time.Millisecond)
			synctest.Wait()
		}
		records = "192.0.2.2 2001:db8::1 192.0.2.1"
		after(0, "[192.0.2.1:443 192.0.2.2:443]")
		records = "192.0.2.3"
		after(refreshAfter/2, "[192.0.2.1:443 192.0.2.2:443]")
		after(refreshAfter, "[192.0.2.1:443 192.0.2.2:443]") // It does not wait for the refresh.
		after(0, "[192.0.2.3:443]")
		records = "2001:db8::4"
		after(2*waitAfter, "[[2001:db8::4]:443]")
		failure = errors.New("timeout")
		after(maxStale/2, "[[2001:db8::4]:443]")
		after(maxStale, "[]")
		failure = nil
		after(2*retryAfter, "[[2001:db8::4]:443]")
		failure = &net.DNSError{IsNotFound: true}
		after(2*waitAfter, "[]")
	})
}

func TestBackendStateIsFreedWithItsRoute(t *testing.T) {
	var states backendStates
	table := balance.NewTable()
	id := routing.ID{Name: "web"}
	row := &routing.Route{Rules: []routing.Rule{{Backends: []routing.Backend{
		{External: "api.example:443", Balancing: &routing.Balancing{MaxRequests: 1}},
	}}}}
	states.set(id, row, table)
	b := &backend{Backend: &row.Rules[0].Backends[0], route: &id}
	state := states.of(b)
	variant := state.variantOf(state.external.port, b.Balancing)
	states.set(id, nil, table)
	if len(states.byRoute) > 0 || !isGone(variant) {
		t.Errorf("the deleted route has left %v, or its port", states.byRoute)
	}
	if late := state.variantOf(state.external.port, b.Balancing); late != state.external.port {
		t.Error("a late request has created a port that nothing will release")
	}
}
