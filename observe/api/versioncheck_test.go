package api

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"causeway/internal/version"
)

// versionedAgent responds like an agent of a version, and notes the requests.
type versionedAgent struct {
	mu sync.Mutex
	// runs is empty for a CA holder, and relayed is the version of the other nodes.
	runs, relayed string
	requests      []string
	connections   int
}

func (a *versionedAgent) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	a.requests = append(a.requests, r.Method+" "+strings.TrimPrefix(r.URL.Path, "/v1/"))
	runs := a.runs
	a.mu.Unlock()

	if runs == version.Current() {
		SetVersion(w)
	}
	if relayPrefix(r.URL.Path) != "" {
		runs = a.relayed
	}

	switch isStatus := strings.HasSuffix(r.URL.Path, PathStatus); {
	case r.URL.Query().Has("watch"):
		w.Header().Set("Content-Type", "application/x-ndjson")
		fmt.Fprintln(w, "null")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	case isStatus && runs == "":
		Answer(w, nil, Missing("this is the CA holder"))
	case isStatus:
		Answer(w, Status{Version: runs}, nil)
	default:
		Answer(w, nil, nil)
	}
}

func (a *versionedAgent) client(t *testing.T) *Client {
	server := httptest.NewServer(a)
	t.Cleanup(server.Close)

	c := NewDialingClient("east", func(ctx context.Context) (net.Conn, error) {
		a.mu.Lock()
		a.connections++
		a.mu.Unlock()
		return new(net.Dialer).DialContext(ctx, "tcp", server.Listener.Addr().String())
	})
	t.Cleanup(c.Close)
	return c.RequireSupported()
}

var versionedCalls = map[string]func(context.Context, *Client) error{
	"status": func(ctx context.Context, c *Client) error {
		_, err := c.Status(ctx)
		return err
	},
	"read": func(ctx context.Context, c *Client) error {
		_, err := c.Nodes(ctx)
		return err
	},
	"change": func(ctx context.Context, c *Client) error {
		_, err := c.Drain(ctx)
		return err
	},
	"watch": func(ctx context.Context, c *Client) error {
		for _, err := range c.WatchStatus(ctx) {
			return err
		}
		return errors.New("the watch has yielded nothing")
	},
}

func TestOldAgentIsRejected(t *testing.T) {
	const want = "unsupported version: the agent at east runs 0.5.0, "
	for name, call := range versionedCalls {
		t.Run(name, func(t *testing.T) {
			a := &versionedAgent{runs: "0.5.0"}
			c := a.client(t)

			err := call(t.Context(), c)
			if !errors.Is(err, version.ErrUnsupported) || !strings.HasPrefix(err.Error(), want) {
				t.Fatalf("got %v, want %q", err, want)
			}
			if strings.Contains(fmt.Sprint(a.requests), "POST") {
				t.Errorf("the agent got a change: %q", a.requests)
			}

			if err := call(WithAnyVersion(t.Context()), c); err != nil {
				t.Errorf("exempt from the check: %v", err)
			}

			a.mu.Lock()
			a.runs = version.Previous
			a.mu.Unlock()
			if err := call(t.Context(), c); err != nil {
				t.Errorf("after the agent's upgrade: %v", err)
			}
		})
	}
}

func TestVersionCheckCostsOneRequestAtMost(t *testing.T) {
	for _, c := range []struct{ runs, call, want string }{
		{version.Current(), "status", "GET status, GET status"},
		{version.Current(), "read", "GET nodes, GET nodes"},
		{version.Current(), "watch", "GET status, GET status"},
		{version.Current(), "change", "GET status, POST drain, POST drain"},
		{version.Previous, "status", "GET status, GET status"},
		{version.Previous, "read", "GET nodes, GET status, GET nodes"},
		{version.Previous, "watch", "GET status, GET status, GET status"},
		{version.Previous, "change", "GET status, POST drain, POST drain"},
		{"", "change", "GET status, POST drain, POST drain"},
	} {
		t.Run(c.runs+" "+c.call, func(t *testing.T) {
			a := &versionedAgent{runs: c.runs}
			client := a.client(t)
			for range 2 {
				if err := versionedCalls[c.call](t.Context(), client); err != nil {
					t.Fatal(err)
				}
			}

			a.mu.Lock()
			defer a.mu.Unlock()
			if got := strings.Join(a.requests, ", "); got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
			if c.call != "watch" && a.connections != 1 {
				t.Errorf("the client has opened %d connections", a.connections)
			}
		})
	}
}

func TestOldAgentBehindARelayIsRejected(t *testing.T) {
	c := (&versionedAgent{runs: version.Current(), relayed: "0.5.0"}).client(t)
	if _, err := c.Nodes(t.Context()); err != nil {
		t.Fatal(err)
	}

	_, err := c.AtNode("node2").Nodes(t.Context())
	if !errors.Is(err, version.ErrUnsupported) || !strings.Contains(err.Error(), "node node2 runs 0.5.0") {
		t.Errorf("got %v", err)
	}
}
