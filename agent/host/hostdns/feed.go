package hostdns

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/cilium/statedb"
	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/companion"
	"causeway/internal/wait"
	"causeway/lb"
)

// On the server's Unix socket, the agent sends updates as JSON, and the server a
// byte per heartbeat. An agent feeds only a server of its own build.

const (
	subcommand    = "host-dns"
	heartbeat     = time.Second
	serverTimeout = 5 * time.Second
	// updateInterval batches changes, because a headless Service is sent whole.
	updateInterval = 100 * time.Millisecond
)

// update is a change that the server applies atomically.
type update struct {
	Records []record
	// Prune removes the records that earlier connections have left.
	Prune bool
}

var errOutdated = errors.New("the server has another build or other settings")

// supervise adopts or starts the server, and feeds it until ctx is done.
func (m *Manager) supervise(ctx context.Context) {
	c := m.cfg
	args := settings{
		Build: c.Build, Domain: c.Domain, Addresses: append(m.linkAddresses(), loopback),
		Clients: slices.Clone(c.Node.PodCIDRs),
	}
	for _, a := range append(m.linkAddresses(), c.Node.Address) {
		args.Clients = append(args.Clients, netip.PrefixFrom(a, a.BitLen()))
	}
	encoded, _ := json.Marshal(args) // Its types cannot fail.
	s := companion.Supervisor{
		Name: "its process", Group: c.Group, MaxBackoff: 5 * time.Second,
		Log: companion.Log{Path: LogFile(c.Dir), Largest: 1 << 20},
	}
	s.Run(ctx, companion.Server{
		Socket: socketIn(c.Dir), ListensEarly: true, Command: []string{c.Program, subcommand, c.Dir, string(encoded)},
		Prepare: func(context.Context) { _ = os.MkdirAll(c.Dir, 0o700) }, // Without it, the start fails.
		Follow: func(ctx context.Context, outdated bool) error {
			if err := m.session(ctx, outdated); !errors.Is(err, errOutdated) {
				return err
			}
			return nil
		},
		Failed: func(err error) {
			c.Log.Warn("restarting the host's DNS server", "error", err)
			m.set(&m.serverErr, err)
		},
	})
}

// session feeds a server. An outdated one answers until its successor can be fed.
func (m *Manager) session(ctx context.Context, outdated bool) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socketIn(m.cfg.Dir))
	if err != nil {
		return err
	}
	tasks, ctx := errgroup.WithContext(ctx)
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	awaitHeartbeat := func() error {
		_ = conn.SetReadDeadline(time.Now().Add(serverTimeout)) // Read fails too.
		_, err := wait.LateReader{Conn: conn}.Read(make([]byte, 1))
		return err
	}
	tasks.Go(func() error {
		if err := awaitHeartbeat(); err != nil {
			return err
		}
		tasks.Go(func() (err error) {
			for err == nil {
				err = awaitHeartbeat()
			}
			return err
		})
		for m.set(&m.serverErr, errStarting); !m.cfg.Ready(); {
			if !wait.Sleep(ctx, updateInterval) {
				return ctx.Err()
			}
		}
		if outdated {
			return errOutdated
		}
		return feed(ctx, m.cfg, func(u update) error {
			err := json.NewEncoder(conn).Encode(u)
			m.set(&m.serverErr, err)
			return err
		})
	})
	return tasks.Wait()
}

// feed sends all records, and then those that change, until ctx is done.
func feed(ctx context.Context, cfg Config, send func(update) error) error {
	t := cfg.Tables
	dirty := map[lb.Name]bool{}
	headless := map[lb.Name]bool{}
	var nodesChanged, fed, complete, pruned bool
	mark := func(name lb.Name) error { dirty[name] = true; return nil }
	onNodes := func(statedb.ReadTxn) error { nodesChanged = true; return nil }
	follow := table.NewFollow(t, append(table.OnTrustedLabels(t, onNodes),
		table.Each(t.Services, func(_ statedb.ReadTxn, s lb.Service, _ bool) error { return mark(s.Name) }),
		table.Each(t.Frontends, func(_ statedb.ReadTxn, f lb.Frontend, _ bool) error { return mark(f.ServicePort.Service) }),
		table.Each(t.Backends, func(_ statedb.ReadTxn, b lb.Backend, _ bool) error {
			if headless[b.Service] {
				dirty[b.Service] = true
			}
			return nil
		}),
		table.Each(t.Liveness, func(read statedb.ReadTxn, _ identity.Liveness, _ bool) error { return onNodes(read) }),
		table.Each(t.Peers, func(read statedb.ReadTxn, _ table.Peer, _ bool) error { return onNodes(read) }),
	)...)
	return follow.Run(ctx, func(read statedb.ReadTxn) (again time.Time, err error) {
		if nodesChanged {
			for name := range headless {
				dirty[name] = true
			}
		}
		u := update{Prune: complete && !pruned}
		for name := range dirty {
			r := lookUp(cfg, read, name)
			delete(headless, name)
			if r.Headless {
				headless[name] = true
			}
			u.Records = append(u.Records, r)
		}
		if !fed || u.Prune || len(dirty) > 0 {
			err = send(u)
			wait.Sleep(ctx, updateInterval)
		}
		clear(dirty)
		nodesChanged = false
		fed = true
		pruned = complete
		if !pruned {
			// Only the next snapshot is sure to have what Complete has seen.
			complete, again = cfg.Complete(), time.Now().Add(heartbeat)
		}
		return again, err
	})
}

func lookUp(cfg Config, read statedb.ReadTxn, name lb.Name) record {
	t := cfg.Tables
	view := cfg.View(read, name)
	var frontends []lb.Frontend
	for _, row := range t.FrontendsOf(read, name) {
		frontends = append(frontends, row.Object)
	}
	r := recordOf(name, view, frontends)
	if r.Headless {
		r.Endpoints = endpointsOf(view, t.BackendsOf(read, name), func(n identity.NodeName) bool { return t.Quarantined(read, n) })
	}
	return r
}
