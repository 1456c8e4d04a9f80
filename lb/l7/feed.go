package l7

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"causeway/internal/wait"
	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/state"
)

const (
	// maxLine limits a line of updates, in bytes.
	maxLine = 16 << 20
	// Bounds of the backoff between attempts to reach the agent.
	minBackoff, maxBackoff = 100 * time.Millisecond, 5 * time.Second
)

// feed applies the desired state to the table. It also tracks each port's
// frontends, which the table does not expose.
type feed struct {
	table    *balance.Table
	policies func([]state.Update) error
	log      *slog.Logger
	synced   chan struct{} // closed after the first full sync

	mu        sync.Mutex
	hasSynced bool
	frontends map[netip.AddrPort]lb.PortKey
	pending   map[netip.AddrPort]lb.PortKey // between Reset and Synced
	problem   string
	changed   chan struct{}
}

func newFeed(table *balance.Table, policies func([]state.Update) error, log *slog.Logger) *feed {
	return &feed{
		table: table, policies: policies, log: log, synced: make(chan struct{}),
		frontends: map[netip.AddrPort]lb.PortKey{}, changed: make(chan struct{}),
	}
}

// follow reads the agent's state until ctx ends. Without an agent, the table
// keeps its last state.
func (f *feed) follow(ctx context.Context, socket string) {
	pauses := wait.NewBackoff(minBackoff, maxBackoff)
	for ctx.Err() == nil {
		read, err := f.readAgent(ctx, socket)
		if ctx.Err() != nil {
			return
		}
		if read {
			pauses.Reset()
		}
		f.report(fmt.Sprintf(
			"cannot read the agent's state from %s: %v; using the last known state; check that the agent is running",
			socket, err))
		wait.Sleep(ctx, pauses.NextBackOff())
	}
}

// readAgent reads one stream to its end, and reports whether it had any updates.
func (f *feed) readAgent(ctx context.Context, socket string) (read bool, err error) {
	transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		var d net.Dialer
		conn, err := d.DialContext(ctx, "unix", socket)
		if errors.Is(err, os.ErrPermission) { // See keyLoader.dropRoot.
			return d.DialContext(ctx, "unix", "./"+filepath.Base(socket))
		}
		return conn, err
	}}
	defer transport.CloseIdleConnections()
	from := "http://agent/v1/l7/updates?" + enforcesParameter
	if synced, _ := f.status(); synced {
		from += "&" + state.Knows
	}

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, from, nil)
	if err != nil {
		return false, err
	}

	response, err := transport.RoundTrip(request)
	if err != nil {
		return false, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return false, fmt.Errorf("it responded with %s", response.Status)
	}
	return f.read(response.Body)
}

// readFile applies a file's updates. The end of the file implies Synced.
func (f *feed) readFile(name string) error {
	file, err := os.Open(name)
	if err != nil {
		return fmt.Errorf("read the state: %w", err)
	}
	defer file.Close()
	if _, err := f.read(file); !errors.Is(err, io.EOF) {
		return fmt.Errorf("read the state in %s: %w", name, err)
	}
	f.apply([]state.Update{{Synced: true}})
	return nil
}

// read applies lines of updates until an error, which is io.EOF at the end.
func (f *feed) read(r io.Reader) (read bool, err error) {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLine)
	for lines.Scan() {
		if len(lines.Bytes()) == 0 {
			continue
		}
		var updates []state.Update
		if err := json.Unmarshal(lines.Bytes(), &updates); err != nil {
			return read, fmt.Errorf("invalid update line: %w", err)
		}
		f.apply(updates)
		read = true
	}

	if lines.Err() != nil {
		return read, lines.Err()
	}
	return read, io.EOF
}

func (f *feed) apply(updates []state.Update) {
	f.table.Apply(updates)
	if err := f.policies(updates); err != nil {
		defer f.report(err.Error())
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range updates {
		f.trackFrontends(&updates[i])
	}
	close(f.changed)
	f.changed = make(chan struct{})
}

// trackFrontends tracks the updates that affect frontends. f.mu is held.
func (f *feed) trackFrontends(u *state.Update) {
	// A snapshot is collected aside, so that the old frontends serve until Synced.
	current := f.frontends
	if f.pending != nil {
		current = f.pending
	}

	switch {
	case u.Reset:
		f.pending = map[netip.AddrPort]lb.PortKey{}
		f.problem = "" // the agent is running, although Synced may wait for etcd
	case u.Synced:
		if f.pending != nil {
			f.frontends = f.pending
			f.pending = nil
		}
		f.problem = ""
		if !f.hasSynced {
			f.hasSynced = true
			close(f.synced)
		}
	case u.Frontend != nil:
		current[netip.AddrPortFrom(u.Frontend.Address, u.Frontend.Port)] = u.Frontend.ServicePort
	case u.FrontendGone != nil:
		delete(current, netip.AddrPortFrom(u.FrontendGone.Address, u.FrontendGone.Port))
	}
}

// next returns a channel that is closed when more updates have been applied.
func (f *feed) next() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.changed
}

func (f *feed) report(problem string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.problem != problem {
		f.log.Warn(problem)
	}
	f.problem = problem
}

// status reports whether the feed has synced, and its current problem, if any.
func (f *feed) status() (synced bool, problem string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.hasSynced, f.problem
}

// all returns the sorted frontends of each port, and a channel that is closed
// at the next change.
func (f *feed) all() (map[lb.PortKey][]netip.AddrPort, <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	byPort := map[lb.PortKey][]netip.AddrPort{}
	for a, key := range f.frontends {
		byPort[key] = append(byPort[key], a)
	}
	for _, list := range byPort {
		slices.SortFunc(list, netip.AddrPort.Compare)
	}
	return byPort, f.changed
}
