package dnsfeed

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"reflect"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/internal/wait"
	"causeway/lb/globaldns"
)

const (
	// serverTimeout is how long the server may take to send its next status.
	serverTimeout = 10 * time.Second
	// maxStatusSize limits what is read from the unprivileged server, in bytes.
	maxStatusSize = 1 << 20
	// pollInterval is how often a state without notifications is checked.
	pollInterval = 50 * time.Millisecond
	// Once the local cluster's rows are known, the first update waits this long for
	// the peers': fedTimeout if the server answers meanwhile, and else unfedTimeout.
	fedTimeout   = 15 * time.Second
	unfedTimeout = 3 * time.Second
)

// errOutdated means that a server must be replaced now.
var errOutdated = errors.New("the DNS server is of another build or address")

// session reads the server's statuses, and feeds it once the records are complete. An
// outdated server is not fed, but keeps answering until then. A server is outdated if its
// build or its listen addresses differ.
func (f *Feed) session(ctx context.Context, outdated bool) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", globaldns.Socket(f.cfg.Dir))
	if err != nil {
		return err
	}
	defer func() {
		_ = conn.Close()
		f.mu.Lock()
		defer f.mu.Unlock()
		f.connected = false
		f.unsent = nil
		f.status = globaldns.Status{}
	}()
	tasks, ctx := errgroup.WithContext(ctx)
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	lines := bufio.NewScanner(wait.LateReader{Conn: conn})
	lines.Buffer(nil, maxStatusSize)
	tasks.Go(func() error {
		if err := f.readStatus(conn, lines); err != nil { // The first update depends on it.
			return err
		}
		tasks.Go(func() (err error) {
			for err == nil {
				err = f.readStatus(conn, lines)
			}
			return err
		})
		if err := f.awaitComplete(ctx); err != nil {
			return err
		}
		if outdated {
			return errOutdated
		}
		return f.send(ctx, conn)
	})
	return tasks.Wait()
}

func (f *Feed) readStatus(conn net.Conn, lines *bufio.Scanner) error {
	if err := conn.SetReadDeadline(time.Now().Add(serverTimeout)); err != nil {
		return err
	}
	if !lines.Scan() {
		return cmp.Or(lines.Err(), io.EOF)
	}
	var status globaldns.Status
	if err := json.Unmarshal(lines.Bytes(), &status); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.inherited == nil && f.unsent == nil {
		f.inherited = status.Alive
	}
	f.status = status
	f.connected = true
	f.failure = nil
	return nil
}

// awaitComplete returns once the records may be sent.
func (f *Feed) awaitComplete(ctx context.Context) error {
	for {
		synced := wait.IsClosed(f.cfg.Synced)
		peersSynced := f.cfg.PeersSynced()
		resolved := make(chan struct{})
		f.follow.After(ctx, func() { close(resolved) })
		select {
		case <-resolved:
		case <-ctx.Done():
			return ctx.Err()
		}
		if synced && f.syncedAt.IsZero() {
			f.syncedAt = time.Now()
		}
		if synced && f.donePeers(peersSynced) {
			return nil
		}
		if err := wait.SleepErr(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// donePeers reports whether the peers' documents and states are known, or have
// been awaited long enough.
func (f *Feed) donePeers(synced bool) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.inherited != nil {
		return synced || time.Since(f.syncedAt) >= fedTimeout
	}
	for _, p := range f.peers {
		synced = synced && p.judged
	}
	return synced || time.Since(f.syncedAt) >= unfedTimeout
}

// send writes all records, and then each change. Changes accumulate while the
// server is slow, so it never blocks the tables.
func (f *Feed) send(ctx context.Context, conn net.Conn) error {
	out := json.NewEncoder(conn)
	var sent *globaldns.Settings
	for o := f.newOpening(); ; {
		u := f.nextUpdate(f.tryOpen(&o, time.Now()) || sent == nil)
		var poll <-chan time.Time
		if !o.open {
			u.Records = nil
			if !o.namedAt.IsZero() {
				poll = time.After(pollInterval)
			}
		}
		if reflect.DeepEqual(u.Settings, sent) {
			u.Settings = nil
		} else {
			sent = u.Settings
		}
		if u.Replace || u.Settings != nil || len(u.Records)+len(u.Elsewhere)+len(u.Gone) > 0 {
			if err := out.Encode(u); err != nil {
				return err
			}
		}
		select {
		case <-f.changed:
		case <-poll:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
