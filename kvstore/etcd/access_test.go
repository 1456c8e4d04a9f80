package etcd

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/internal/dev/testenv/port"
	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

// access returns a root client of p.
func (p *process) access(t testing.TB) *Access {
	t.Helper()
	a, err := OpenAccess(t.Context(), p.as(t, protocol.RootUser))
	must(t, err)
	t.Cleanup(func() { a.Close() })
	return a
}

// as returns a client configuration with a certificate for user.
func (p *process) as(t testing.TB, user string) Config {
	t.Helper()
	cfg := p.client
	cfg.CertFile, cfg.KeyFile = p.ca.issue(t, user)
	return cfg
}

// dialAs returns a Store that authenticates as user.
func (p *process) dialAs(t testing.TB, user string) kvstore.Store {
	t.Helper()
	return p.dial(t, func(c *Config) { *c = p.as(t, user) })
}

// prepared starts an etcd with the user "agent", and returns it with that
// user's Store.
func prepared(t *testing.T) (*process, *Access, kvstore.Store) {
	t.Helper()
	p := startProcess(t)
	a := p.access(t)
	must(t, a.Prepare(t.Context(), "agent"))
	return p, a, p.dialAs(t, "agent")
}

func TestAccess(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p, a, agent := prepared(t)
	must(t, agent.Put(ctx, kvstore.Prefix+"nodes/east/node1", []byte("1"), kvstore.Leased))
	must(t, agent.Put(ctx, kvstore.PrivatePrefix+"ca", []byte("2")))
	if err := agent.Put(ctx, "other", nil); !errors.Is(err, kvstore.ErrDenied) {
		t.Errorf("an agent writes outside of what is Causeway's: %v", err)
	}
	stranger := p.dialAs(t, "client")
	if _, err := stranger.Get(ctx, kvstore.Prefix+"nodes/east/node1"); !errors.Is(err, kvstore.ErrDenied) {
		t.Errorf("a certificate without a user reads: %v", err)
	}
	must(t, a.GrantRead(ctx, "peer-west", kvstore.Prefix))
	peer := p.dialAs(t, "peer-west")
	if entries, err := peer.List(ctx, kvstore.Prefix); err != nil || len(entries) != 1 {
		t.Errorf("a peer lists %v, %v", entries, err)
	}
	for what, err := range map[string]error{
		"writes":                    peer.Put(ctx, kvstore.Prefix+"nodes/east/node1", nil),
		"deletes":                   peer.Delete(ctx, kvstore.Prefix+"nodes/east/node1"),
		"writes on a lease":         peer.Put(ctx, kvstore.Prefix+"nodes/east/node1", nil, kvstore.Leased),
		"reads what is private":     second(peer.List(ctx, kvstore.PrivatePrefix)),
		"reads the private key":     second(peer.Get(ctx, kvstore.PrivatePrefix+"ca")),
		"lists more than it may":    second(peer.List(ctx, "causeway/")),
		"lists all":                 second(peer.List(ctx, "")),
		"writes on a condition":     peer.Create(ctx, kvstore.Prefix+"x", nil),
		"administers":               second(OpenAccess(ctx, p.as(t, "peer-west"))),
		"administers, as the agent": second(OpenAccess(ctx, p.as(t, "agent"))),
	} {
		if !errors.Is(err, kvstore.ErrDenied) {
			t.Errorf("a peer %s: %v", what, err)
		}
	}
}

func second[T any](_ T, err error) error { return err }

func TestAccessOfAUserThatHadMore(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p, a, _ := prepared(t)
	must(t, a.GrantRead(ctx, "peer-west", "other/"))
	for _, role := range []string{"more", "another"} {
		_, err := a.client.RoleAdd(ctx, role)
		must(t, err)
		_, err = a.client.RoleGrantPermission(ctx, role, "x", "", clientv3.PermissionType(clientv3.PermReadWrite))
		must(t, err)
		_, err = a.client.UserGrantRole(ctx, "peer-west", role)
		must(t, err)
	}
	_, err := a.client.RoleGrantPermission(ctx, "peer-west", kvstore.Prefix, clientv3.GetPrefixRangeEnd(kvstore.Prefix),
		clientv3.PermissionType(clientv3.PermReadWrite))
	must(t, err)
	if readers, err := a.Readers(ctx); err != nil || len(readers) != 0 {
		t.Errorf("readers %v, %v", readers, err)
	}
	must(t, a.GrantRead(ctx, "peer-west", kvstore.Prefix))
	peer := p.dialAs(t, "peer-west")
	for what, err := range map[string]error{
		"the prefix of before":        second(peer.List(ctx, "other/")),
		"another role's key":          second(peer.Get(ctx, "x")),
		"writing in what it may read": peer.Put(ctx, kvstore.Prefix+"x", nil),
	} {
		if !errors.Is(err, kvstore.ErrDenied) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if _, err := peer.List(ctx, kvstore.Prefix); err != nil {
		t.Error(err)
	}
}

func TestRevoke(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p, a, _ := prepared(t)
	must(t, a.GrantRead(ctx, "peer-west", kvstore.Prefix))
	must(t, a.GrantRead(ctx, "peer-north", kvstore.Prefix))
	if readers, err := a.Readers(ctx); err != nil || !slices.Equal(readers, []string{"peer-north", "peer-west"}) {
		t.Errorf("readers %v, %v", readers, err)
	}
	peer := p.dialAs(t, "peer-west")
	_, err := peer.List(ctx, kvstore.Prefix)
	must(t, err)
	for range 2 {
		must(t, a.Revoke(ctx, "peer-west"))
	}
	if _, err := peer.List(ctx, kvstore.Prefix); !errors.Is(err, kvstore.ErrDenied) {
		t.Errorf("a revoked user reads: %v", err)
	}
	if readers, err := a.Readers(ctx); err != nil || !slices.Equal(readers, []string{"peer-north"}) {
		t.Errorf("readers %v, %v", readers, err)
	}
	roles, err := a.client.RoleList(ctx)
	must(t, err)
	if slices.Contains(roles.Roles, "peer-west") {
		t.Errorf("roles that are left: %v", roles.Roles)
	}
}

// TestPrepareByMany runs Prepare concurrently on a half-prepared etcd, while users
// are added and removed.
func TestPrepareByMany(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p := startProcess(t)
	half := p.access(t)
	must(t, half.addUser(ctx, protocol.RootUser))
	must(t, half.addRole(ctx, "agent"))
	for round := range 2 {
		var wg sync.WaitGroup
		for range 4 {
			a := p.access(t)
			wg.Go(func() {
				if err := a.Prepare(ctx, "agent"); err != nil {
					t.Errorf("round %d: %v", round, err)
				}
			})
			if round == 1 {
				wg.Go(func() {
					if err := errors.Join(a.GrantRead(ctx, "peer-west", kvstore.Prefix),
						a.Revoke(ctx, "peer-"+time.Now().String())); err != nil {
						t.Errorf("round %d: %v", round, err)
					}
				})
			}
		}
		wg.Wait()
	}
	must(t, p.dialAs(t, "agent").Put(ctx, kvstore.Prefix+"x", nil))
	_, err := p.dialAs(t, "peer-west").List(ctx, kvstore.Prefix)
	must(t, err)
}

// etcd rejects requests that are in flight when any user changes. Callers must
// not notice.
func TestUsersChangeUnderRequests(t *testing.T) {
	t.Parallel()
	p, a, agent := prepared(t)
	must(t, a.GrantRead(t.Context(), "peer-west", kvstore.Prefix))
	peer := p.dialAs(t, "peer-west")
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		defer cancel()
		for range 20 {
			if err := errors.Join(a.GrantRead(t.Context(), "peer-north", kvstore.Prefix),
				a.Revoke(t.Context(), "peer-north")); err != nil {
				t.Error(err)
			}
		}
	})
	for ctx.Err() == nil {
		if err := agent.Put(t.Context(), kvstore.Prefix+"x", nil, kvstore.Leased); err != nil {
			t.Fatal(err)
		}
		if _, err := peer.List(t.Context(), kvstore.Prefix); err != nil {
			t.Fatal(err)
		}
	}
	wg.Wait()
	for _, s := range []kvstore.Store{agent, peer} {
		if status := s.Status(); !status.Connected || status.Denied || status.Reconnects != 0 {
			t.Errorf("status %+v", status)
		}
	}
}

func TestAccessSaysWhatIsWrong(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p, a, _ := prepared(t)
	for _, tc := range []struct {
		err  error
		is   error
		want string
	}{
		{second(OpenAccess(ctx, p.as(t, "peer-west"))), kvstore.ErrDenied, "requires a certificate for user root"},
		{a.GrantRead(ctx, "root", kvstore.Prefix), nil, "choose another name"},
		{a.GrantRead(ctx, "", kvstore.Prefix), nil, "a user name is required"},
		{a.GrantRead(ctx, "peer-west", ""), nil, "an empty prefix"},
		{a.Revoke(ctx, "root"), nil, "choose another name"},
		{a.Prepare(ctx, "root"), nil, "choose another name"},
	} {
		if tc.err == nil || !strings.Contains(tc.err.Error(), tc.want) || (tc.is != nil && !errors.Is(tc.err, tc.is)) {
			t.Errorf("got %v, want %q", tc.err, tc.want)
		}
	}
	gone := p.as(t, protocol.RootUser)
	gone.Endpoints = []string{port.Reserve(t)}
	gone.RequestTimeout = 3 * time.Second
	if _, err := OpenAccess(ctx, gone); !errors.Is(err, kvstore.ErrUnavailable) ||
		!strings.Contains(err.Error(), "connection refused") {
		t.Errorf("without a server: %v", err)
	}
}
