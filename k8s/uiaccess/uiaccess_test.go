package uiaccess

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/observe/api"
	"causeway/observe/ui"
)

// fakeRBAC lets the readers of a namespace, users or groups, read it.
type fakeRBAC struct {
	mu      sync.Mutex
	readers map[string]string
	down    bool
	reviews int
}

func (f *fakeRBAC) do(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

func (f *fakeRBAC) userOfToken(_ context.Context, token string) (user, error) {
	f.do(func() { f.reviews++ })
	if name, ok := strings.CutPrefix(token, "token-of-"); ok {
		return user{Username: name}, nil
	}
	return user{}, errRejected
}

func (f *fakeRBAC) userOfTicket(context.Context, string) (user, error) { return user{}, errRejected }

func (f *fakeRBAC) mayRead(_ context.Context, u user, namespace string) (allowed bool, err error) {
	f.do(func() {
		allowed = f.readers[namespace] == u.Username || slices.Contains(u.Groups, f.readers[namespace])
		f.reviews++
		if f.down && namespace == "vault" {
			err = errors.New("no review of namespace vault")
		}
	})
	return allowed, err
}

func (f *fakeRBAC) namespaces(context.Context) ([]string, error) {
	return []string{"shop", "vault", "web"}, nil
}

func setUp(t *testing.T, p Proxy) (*Access, *fakeRBAC) {
	rbac := &fakeRBAC{readers: map[string]string{"": "system:masters", "shop": "alice", "vault": "bob", "web": "oidc:dev"}}
	a, err := newAccess(t.Context(), rbac, p, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return a, rbac
}

// outcome returns the user's namespaces, or an HTTP status.
func outcome(t *testing.T, login ui.Login, source string, headers ...string) string {
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	r.RemoteAddr = netip.AddrPortFrom(netip.MustParseAddr(source), 50000).String()
	for pair := range slices.Chunk(headers, 2) {
		r.Header.Add(pair[0], pair[1])
	}
	permission, err := login(r)
	var v ui.Viewer
	if err == nil {
		v, err = permission(t.Context())
	}
	switch {
	case errors.Is(err, ui.ErrLogin):
		return "401"
	case err != nil && strings.Contains(err.Error(), "vault"):
		return err.Error()
	case err != nil:
		return fmt.Sprint(api.StatusOf(err))
	case v.All:
		return "all"
	}
	return fmt.Sprint(v.Namespaces)
}

const (
	userHeader   = "X-Forwarded-User"
	groupsHeader = "X-Forwarded-Groups"
)

func TestLogins(t *testing.T) {
	a, _ := setUp(t, Proxy{Addresses: []string{"192.0.2.1", "2001:db8::/64"}, GroupsHeader: groupsHeader, GroupPrefix: "oidc:"})
	for _, c := range []struct {
		source  string
		headers []string
		want    string
	}{
		{"192.0.2.1", nil, "401"},
		{"192.0.2.1", []string{userHeader, "alice"}, "[shop]"},
		{"::ffff:192.0.2.1", []string{userHeader, "bob"}, "[vault]"},
		{"2001:db8::7", []string{userHeader, "alice", groupsHeader, "ops, dev"}, "[shop web]"},
		{"192.0.2.1", []string{userHeader, "alice", "Authorization", "Bearer token-of-bob"}, "[shop]"},
		{"192.0.2.1", []string{userHeader, "bob", userHeader, "alice"}, "403"},
		{"192.0.2.1", []string{userHeader, ""}, "403"},
		{"192.0.2.1", []string{groupsHeader, "dev"}, "403"},
		{"192.0.2.1", []string{userHeader, "system:masters"}, "403"},
		{"192.0.2.2", []string{userHeader, "alice"}, "403"},
		{"192.0.2.2", []string{userHeader, "alice", "X-Forwarded-For", "192.0.2.1"}, "403"},
		{"192.0.2.2", []string{groupsHeader, "dev", "Authorization", "Bearer token-of-bob"}, "403"},
		{"192.0.2.2", []string{"Authorization", "bearer token-of-bob"}, "[vault]"},
		{"192.0.2.2", []string{"Authorization", "Basic YWxpY2U6dG9rZW4tb2YtYm9i"}, "[vault]"}, // alice:token-of-bob
		{"192.0.2.2", []string{"Authorization", "Bearer token-of-system:masters"}, "all"},
		{"192.0.2.2", []string{"Authorization", "Bearer wrong"}, "401"},
	} {
		if got := outcome(t, a.Browser, c.source, c.headers...); got != c.want {
			t.Errorf("from %s with %q: got %s, want %s", c.source, c.headers, got, c.want)
		}
	}
	if got := outcome(t, a.CLI, "192.0.2.1", userHeader, "alice", ticketHeader, "token-of-bob"); got != "403" {
		t.Errorf("a proxy's user or a cached token as a ticket: %s", got)
	}
	for _, header := range []string{"", groupsHeader} {
		a, _ = setUp(t, Proxy{Addresses: []string{"192.0.2.1"}, GroupsHeader: header})
		if got := outcome(t, a.Browser, "192.0.2.1", userHeader, "alice", groupsHeader, "system:masters"); got != "[shop]" {
			t.Errorf("with the groups header %q, a user who claims system:masters gets %s", header, got)
		}
	}
}

func TestProxyByName(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a, _ := setUp(t, Proxy{Addresses: []string{"proxy.sso.svc"}})
		for _, step := range [][2]string{{"192.0.2.1", "[shop]"}, {"192.0.2.9", "403"}, {"192.0.2.1", "[shop]"}, {"no IP", "403"}} {
			a.proxy.lookUp = func(context.Context, string, string) ([]netip.Addr, error) {
				ip, err := netip.ParseAddr(step[0])
				return []netip.Addr{ip}, err
			}
			if got := outcome(t, a.Browser, "192.0.2.1", userHeader, "alice"); got != step[1] {
				t.Errorf("while the name has %s: got %s, want %s", step[0], got, step[1])
			}
			time.Sleep(resolveEvery)
		}
	})
}

func TestPermissionsExpireAndFailClosed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a, rbac := setUp(t, Proxy{})
		after := func(d time.Duration, want string) {
			t.Helper()
			time.Sleep(d)
			if got := outcome(t, a.Browser, "192.0.2.1", "Authorization", "Bearer token-of-alice"); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
			synctest.Wait()
		}
		after(0, "[shop]")
		rbac.do(func() { rbac.readers["shop"], rbac.readers["web"], rbac.reviews = "bob", "alice", 0 })
		after(refreshAge-time.Second, "[shop]")
		if rbac.reviews != 0 {
			t.Errorf("%d reviews while the result is fresh", rbac.reviews)
		}
		after(2*time.Second, "[shop]") // It starts the refresh.
		after(0, "[web]")
		rbac.do(func() { rbac.down = true })
		after(grantAge-time.Second, "[web]")
		after(2*time.Second, "503")
		rbac.do(func() { rbac.down = false })
		after(0, "[web]")
	})
}

func TestBadTokensAreLimitedByAddress(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a, rbac := setUp(t, Proxy{})
		for i := range 10 * failureBurst {
			outcome(t, a.Browser, "192.0.2.9", "Authorization", fmt.Sprint("Bearer ", i))
		}
		if rbac.reviews != failureBurst {
			t.Errorf("%d reviews, want %d", rbac.reviews, failureBurst)
		}
		if got := outcome(t, a.Browser, "192.0.2.1", "Authorization", "Bearer token-of-alice"); got != "[shop]" {
			t.Errorf("another address gets %s", got)
		}
	})
}
