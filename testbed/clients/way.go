package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"causeway/internal/dev/testenv/port"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/state"
)

// way is a direct or proxied path to the servers: a column of the table.
type way struct {
	name string
	// program supports "proxy --standalone FILE". It is empty for the direct path.
	program string
}

var direct = way{name: "direct"}

// open returns the address for clients. Its processes run until ctx ends.
func (w way) open(s *stage, r *row, backends []string) (address string, err error) {
	if w.program == "" {
		return backends[0], nil
	}
	address, release, err := port.Hold()
	if err != nil {
		return "", err
	}
	context.AfterFunc(s.ctx, release)
	file := filepath.Join(s.dir, w.name+".ndjson")
	line, err := json.Marshal(updates(netip.MustParseAddrPort(address), r, backends))
	if err != nil {
		return "", err
	}
	if err := os.WriteFile(file, line, 0o600); err != nil {
		return "", err
	}
	if _, err := s.start(w.program, "proxy", "--standalone", file, "--log-level", "error"); err != nil {
		return "", err
	}
	return address, listening(s.ctx, address)
}

// updates are the state of a node with one service.
func updates(frontend netip.AddrPort, r *row, backends []string) []state.Update {
	o := lb.DefaultL7Options()
	key := lb.PortKey{Service: lb.Name{Namespace: "shop", Name: "web"}, Port: "http", Protocol: l4.TCP, Family: lb.IPv4}
	list := []state.Update{
		{Reset: true}, {Self: &state.Self{Cluster: "east", Node: "node1"}},
		{Route: &lb.Route{Port: key, Number: frontend.Port(), App: r.app, Options: o}},
		{Frontend: &lb.Frontend{Address: frontend.Addr(), Port: frontend.Port(), Protocol: l4.TCP, ServicePort: key, L7: true}},
	}
	for _, b := range backends {
		a := netip.MustParseAddrPort(b)
		list = append(list, state.Update{Target: &lb.Target{Port: key, Address: a.Addr(), Number: a.Port(), Cluster: "east", Node: "node1"}})
	}
	return append(list, state.Update{Synced: true})
}

// listening waits until address accepts connections.
func listening(ctx context.Context, address string) error {
	for {
		c, err := net.Dial("tcp", address)
		if err == nil {
			return c.Close()
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("nothing listens at %s: %w", address, err)
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// proxy replaces "clustermesh proxy" in tests, which do not build that binary.
func proxy(args []string) error {
	f := flag.NewFlagSet("proxy", flag.ContinueOnError)
	file := f.String("standalone", "", "the `FILE` with the services")
	var level slog.Level
	f.TextVar(&level, "log-level", slog.LevelError, "")
	if err := f.Parse(args); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	go func() { // the parent has exited
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	return l7.Run(ctx, l7.Config{File: *file, Standalone: true, Limits: exchange.DefaultLimits(), StopTime: time.Second,
		Log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level}))})
}
