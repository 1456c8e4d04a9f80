// Package peers watches peer clusters and reports the health of the connections
// to them.
//
// It owns the watches on the peers' etcd and the peer state files, and reads the
// peer records. It must not modify kernel state.
package peers

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/clustermesh"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/table"
	"causeway/internal/problem"
)

// Peers reconciles the channels to other clusters with the peer records in the
// local etcd. It also persists the records to disk, so that an agent can resume
// watching its peers if it starts while etcd is unavailable, and so that etcd's
// tools can use a peer-issued certificate.
type Peers struct {
	cfg   Config
	Certs *Certs
	// started is when the agent began to watch peers.
	started time.Time
	// ctx is canceled when the agent stops. queries tracks the background queries.
	ctx     context.Context
	queries sync.WaitGroup
	// aliasConflicts describes this node's networks that overlap aliases.
	aliasConflicts problem.Latest
	// interfaceConflicts is the result of checkInterfaces.
	interfaceConflicts problem.Latest
	// outdated is true while the saved peers wait for etcd.
	outdated atomic.Bool

	// records are the last that were applied. expiry fires when a path change in
	// them expires. Both belong to Restore, and then to watchRecords.
	records records.Peers
	expiry  <-chan time.Time
	// unwatched has the peers whose records could not be applied, and again fires
	// when they are to be retried.
	unwatched []string
	again     <-chan time.Time

	// rosterMu guards roster, which is nil until Share is called.
	rosterMu sync.Mutex
	roster   *clustermesh.Roster

	mu      sync.Mutex
	reports map[string]*report
	stopped bool // no new queries may start
}

// New returns an empty Peers whose watches last until ctx is done.
func New(ctx context.Context, cfg Config) *Peers {
	return &Peers{cfg: cfg, ctx: ctx, started: time.Now(), Certs: &Certs{cfg: cfg}, reports: map[string]*report{}}
}

// The files in a peer's directory.
const (
	peerRecordFile = "record.json"
	peerCAFile     = "ca.crt"
	peerCertFile   = "client.crt"
	peerKeyFile    = "client.key"
)

// Restore starts watching the peers persisted on disk.
func (p *Peers) Restore() error {
	stored, err := loadRecords(p.cfg.Dir, p.cfg.Log)
	outdated := func(record records.Peer) bool { return statefile.Outdated(p.cfg.file(record.Name(), peerRecordFile)) }
	if statefile.Outdated(p.cfg.file(intentDir, intentFile)) || slices.ContainsFunc(stored, outdated) {
		// Until the records are known, the kernel keeps the previous agent's peers and scopes.
		p.cfg.Log.Warn("the saved peers may have missed a scope or a disconnect, so they wait for etcd")
		p.outdated.Store(len(stored) > 0)
		return err
	}

	if stored != nil {
		p.apply(records.Peers{List: stored})
	}
	return err
}

// Waiting explains why the saved peers are not watched.
func (p *Peers) Waiting() problem.List {
	if !p.outdated.Load() {
		return nil
	}
	return problem.List{problem.New(problem.Peer,
		"this node could not save a change of its peers, so it follows none until it has read etcd")}
}

// loadRecords returns the records saved on disk, or nil if none were ever saved.
func loadRecords(dir string, log *slog.Logger) ([]records.Peer, error) {
	dirs, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("peers: %w", err)
	}
	stored := []records.Peer{}
	for _, d := range dirs {
		// A directory without a record is partly written or removed.
		_, _ = statefile.Load("peers/CLUSTER/record.json", filepath.Join(dir, d.Name(), peerRecordFile), log, func(data []byte) error {
			record, err := records.DecodePeer(records.PeerKey(d.Name()), data)
			if err == nil {
				stored = append(stored, record)
			}
			return err
		})
	}
	return stored, nil
}

// Run watches the peer records until ctx is done, then closes the channels and
// waits for in-flight queries.
func (p *Peers) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() { p.watchFailures(ctx) })
	wg.Go(func() { p.maintainAliases(ctx) })
	p.watchRecords(ctx)
	wg.Wait()
	p.waitForQueries()
	return nil
}

// intentDir has the saved scopes and disconnects. It is among the peers' directories,
// and has a name that no cluster can have.
const intentDir, intentFile = "_intent", "intent.json"

func (p *Peers) watchAccess(ctx context.Context) <-chan records.Peers {
	if p.cfg.WatchAccess == nil {
		return records.WatchPeers(ctx, p.cfg.Channels.own.Store)
	}
	file := p.cfg.file(intentDir, intentFile)
	var saved json.RawMessage
	_, _ = statefile.Load("peers/_intent/intent.json", file, p.cfg.Log, statefile.JSON(&saved))
	return p.cfg.WatchAccess(ctx, saved, func(data []byte) {
		_ = statefile.SaveOrFlag(file, data) // a failure is retried, and shown in status
	}, p.records.List...)
}

func (p *Peers) watchRecords(ctx context.Context) {
	lists := p.watchAccess(ctx)
	var attachedChecks <-chan time.Time
	if p.cfg.Attached != nil {
		attachedChecks = time.Tick(attachedInterval)
	}

	var damaged map[string]error
	for open := true; open; {
		select {
		case records, more := <-lists:
			open = more
			if !more {
				break
			}
			p.reportDamaged(damaged, records.Damaged)
			damaged = records.Damaged
			p.apply(records)
			p.outdated.Store(false)
		case <-p.expiry:
			p.apply(p.records)
		case <-attachedChecks:
			if p.protectAttached() {
				p.apply(p.records)
			}
		case <-p.again:
			p.apply(p.records)
		}
	}
	for _, c := range p.cfg.Channels.OfPeers() {
		p.closeChannel(c)
	}
}

// reportDamaged updates the list of unreadable records in status.
func (p *Peers) reportDamaged(before, now map[string]error) {
	for key := range before {
		if now[key] == nil {
			p.cfg.Refusals.Clear(p.cfg.Self.Cluster, key)
		}
	}
	for key, err := range now {
		p.cfg.Refusals.Add(p.cfg.Self.Cluster, key, err)
	}
}

// apply updates the channels to match the records.
func (p *Peers) apply(stored records.Peers) {
	for _, old := range p.records.List {
		key := records.PeerKey(old.Name())
		if stored.Damaged[key] == nil && !slices.ContainsFunc(stored.List, func(now records.Peer) bool {
			return now.Name() == old.Name()
		}) {
			p.cfg.Refusals.Clear(p.cfg.Self.Cluster, key)
		}
	}
	p.protectAttached()
	p.records, p.expiry = stored, nextExpiry(stored.List, time.Now())
	p.announceScopes(stored.List)
	wanted := map[string]records.Peer{}
	left := map[string]records.Peer{}
	for _, record := range stored.List {
		if key := records.PeerKey(record.Name()); stored.Damaged[key] == nil {
			p.cfg.Refusals.Clear(p.cfg.Self.Cluster, key)
		}
		if record.State == records.Left {
			left[record.Name()] = record
		} else {
			wanted[record.Name()] = p.withTrustedAliases(record)
		}
	}
	p.cfg.Aliased(aliasedIDs(slices.Collect(maps.Values(wanted))))
	for _, c := range p.cfg.Channels.OfPeers() {
		record, ok := wanted[c.Cluster]
		if !ok || record.Cluster.ID != c.ID || storeChanged(c.Peer(), record) ||
			!p.cfg.Claims.SetAddressing(c.Cluster, record.Aliases, record.RealIPs) {
			p.removePeer(c)
			continue
		}
		p.cfg.Claims.SetAccepted(c.Cluster, record.Cluster.Ranges())
	}
	p.ensureChannels(wanted)
	p.removeFiles(wanted)
	p.cfg.Channels.setLeft(left)
	p.cfg.Gossip.SetPeers(p.cfg.Channels.Names())
	p.cfg.Changed()
}

// applyRetryDelay is the delay before a record that could not be applied, for
// example on a full disk, is tried again.
const applyRetryDelay = 5 * time.Second

// ensureChannels reports each peer that cannot be watched, until it can or is gone.
func (p *Peers) ensureChannels(wanted map[string]records.Peer) {
	var failed []string
	for name, record := range wanted {
		if err := p.ensureChannel(record); err != nil {
			p.cfg.Refusals.Add(name, records.PeerKey(name), fmt.Errorf("cannot watch the peer: %w", err))
			failed = append(failed, name)
		}
	}
	for _, name := range p.unwatched {
		if !slices.Contains(failed, name) {
			p.cfg.Refusals.Clear(name, records.PeerKey(name))
		}
	}
	p.unwatched = failed
	p.again = nil
	if len(failed) > 0 {
		p.again = time.After(applyRetryDelay)
	}
}

// storeChanged reports whether a peer was reconnected, or has changed its path while
// it was joining.
func storeChanged(old, now records.Peer) bool {
	return old.Authority != now.Authority || old.Connection() != now.Connection() || old.IDAlias != now.IDAlias ||
		(old.Path != now.Path && old.State == records.Joining)
}

// ensureChannel starts watching a peer, or applies the changes in its record.
func (p *Peers) ensureChannel(record records.Peer) error {
	if err := p.applyScope(record); err != nil {
		return err
	}
	files, err := p.writeFiles(record)
	if err != nil {
		return err
	}
	record = record.At(time.Now())
	if c := p.cfg.Channels.Get(record.Name()); c != nil {
		old := c.Peer()
		c.setPeer(record) // first, because it determines how etcd is dialed and verified
		p.movePath(c, old, record)
		if !slices.Equal(old.StoreEndpoints, record.StoreEndpoints) {
			if err := c.Store.Move(record.StoreEndpoints); err != nil {
				return err
			}
		}
		if old.OwnUser() != record.OwnUser() {
			c.conns.closeAll() // etcd identifies a client by the certificate that it connected with
		}
		p.cfg.Channels.put(c) // refreshes the etcd addresses
		return p.putRow(record)
	}
	conns := &connTracker{}
	c := &Channel{
		Cluster: record.Name(), ID: record.Cluster.ID, conns: conns, sharedAs: sharedName(record), record: record,
		done: make(chan struct{}), opened: time.Now(),
	}
	// The previous agent may have programmed a wider scope, which is not known.
	c.importNarrowed.Store(p.outdated.Load() && !record.Scope.Import.All())

	conns.dialer = func(ctx context.Context, address string) (net.Conn, error) {
		return p.cfg.dialStore(c.Peer())(ctx, address)
	}
	store, err := p.openStore(c, files)
	if err != nil {
		return err
	}
	c.Store = store
	if err := p.putRow(record); err != nil {
		return errors.Join(err, store.Close())
	}
	p.cfg.Claims.SetAddressing(c.Cluster, record.Aliases, record.RealIPs) // cannot fail: it has no claims yet
	p.cfg.Claims.SetAccepted(c.Cluster, record.Cluster.Ranges())
	c.Follower = p.cfg.Follow(p.ctx, c)
	p.cfg.Links.Open(c.Cluster)
	var ctx context.Context
	ctx, c.cancel = context.WithCancel(p.ctx)
	p.cfg.Channels.put(c)
	p.share(c)
	go func() {
		defer close(c.done)
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { p.trackEndpoints(ctx, c) })
		if err := c.Follower.Run(ctx); err != nil {
			p.cfg.Log.Error("stopped watching a peer's etcd", "peer", c.Cluster, "error", err)
		}
	}()
	return nil
}

// applyScope changes the scope of a watched peer. It precedes the other changes,
// so that a full disk cannot keep a scope from narrowing.
func (p *Peers) applyScope(record records.Peer) error {
	c := p.cfg.Channels.Get(record.Name())
	if c == nil || c.Local {
		return nil
	}
	now := c.Peer()
	if before := now.Scope.Import; before.Intersect(record.Scope.Import) != before {
		c.importNarrowed.Store(true)
	}
	now.Scope = record.Scope
	now.Labels = record.Labels
	c.setPeer(now)
	c.Follower.SetImport(now.Scope.Import)
	return p.putRow(now)
}

// bytesPerEntry, times the entry quota, limits the memory of a peer's entries.
// Real entries have 200 to 4000 bytes.
const bytesPerEntry = 2048

// putRow writes a peer's row. It must precede all other rows of that peer.
func (p *Peers) putRow(record records.Peer) error {
	txn := p.cfg.Tables.DB.WriteTxn(p.cfg.Tables.Peers)
	defer txn.Abort()
	row := table.Peer{
		Name: record.Name(), ID: record.Cluster.ID, Joining: record.State == records.Joining, Aliases: record.Aliases,
		Path: record.Path, Scope: record.Scope, Labels: record.Labels, RealIPs: record.RealIPs,
		Limits06: record.Limits06(),
	}
	old, _, had := p.cfg.Tables.Peers.Get(txn, p.cfg.Tables.Peers.ByKey(row.Name))
	if len(row.Aliases) > 0 && (!had || !slices.Equal(old.Object.Aliases, row.Aliases)) {
		p.cfg.Log.Info("using alias CIDRs for a peer", "peer", row.Name, "names", row.Aliases.String())
	}
	if _, err := table.Put(txn, p.cfg.Tables.Peers, row, table.Equal); err != nil {
		return err
	}
	txn.Commit()
	if p.cfg.Guard == nil || p.cfg.Channels.Get(row.Name) != nil {
		return nil
	}
	return p.cfg.Guard(row)
}

// closeChannel closes a channel and keeps its rows.
func (p *Peers) closeChannel(c *Channel) {
	c.cancel()
	<-c.done
	p.cfg.Links.Close(c.Cluster)
	if err := c.Store.Close(); err != nil {
		p.cfg.Log.Debug("failed to close a peer's etcd client", "peer", c.Cluster, "error", err)
	}
}

// removePeer closes a channel, and removes its rows and the kernel and gossip state
// derived from them.
func (p *Peers) removePeer(c *Channel) {
	p.closeChannel(c)
	p.cfg.Channels.remove(c.Cluster)
	p.cfg.Gossip.SetPeers(p.cfg.Channels.Names()) // first, so that gossip does not report the removed nodes as failed
	if err := clustermesh.Forget(p.cfg.Tables, c.Cluster); err != nil {
		p.cfg.Log.Error("failed to remove a former peer's entries from the tables", "peer", c.Cluster, "error", err)
	}
	p.cfg.Claims.Release(c.Cluster)
	p.cfg.Refusals.Forget(c.Cluster)
	p.cfg.Channels.clearSynced(c.ID)
	p.cfg.Log.Info("stopped watching a cluster", "cluster", c.Cluster)
}

// file returns the path of one of a peer's files.
func (c *Config) file(cluster, name string) string { return filepath.Join(c.Dir, cluster, name) }

// writeFiles saves a record and its credentials, readable only by root. The
// returned function gives a file's path.
func (p *Peers) writeFiles(record records.Peer) (path func(file string) string, err error) {
	path = func(file string) string { return p.cfg.file(record.Name(), file) }
	// On a full disk, the saved certificate serves until a renewed one is written.
	write := statefile.Write
	usable := hasCredentials(path, record)
	if usable {
		write = statefile.SaveOrFlag
	}
	statefile.Forget(path("")) // pending changes are outdated
	// Write the record last, so that its presence implies the other files.
	for _, f := range []struct{ name, text string }{
		{peerCAFile, record.Authority}, {peerKeyFile, record.Key}, {peerCertFile, record.Cert},
		{peerRecordFile, string(records.EncodePeer(record))},
	} {
		if old, err := os.ReadFile(path(f.name)); err == nil && string(old) == f.text && !statefile.Outdated(path(f.name)) {
			continue
		}
		if err := write(path(f.name), []byte(f.text)); err != nil && !(usable && statefile.Unwritable(err)) {
			return nil, err
		}
	}
	return path, nil
}

// hasCredentials reports whether the saved files have the record's CA and etcd user.
func hasCredentials(path func(file string) string, record records.Peer) bool {
	if ca, err := os.ReadFile(path(peerCAFile)); err != nil || string(ca) != record.Authority {
		return false
	}
	pair, err := tls.LoadX509KeyPair(path(peerCertFile), path(peerKeyFile))
	return err == nil && pair.Leaf.Subject.CommonName == record.OwnUser()
}

// removeFiles deletes the files of clusters that are no longer peers.
func (p *Peers) removeFiles(keep map[string]records.Peer) {
	dirs, err := os.ReadDir(p.cfg.Dir)
	if err != nil {
		return // nothing was saved
	}
	for _, d := range dirs {
		if _, ok := keep[d.Name()]; ok || d.Name() == intentDir || strings.HasPrefix(d.Name(), ".") {
			continue
		}
		statefile.Forget(filepath.Join(p.cfg.Dir, d.Name()))
		if err := os.RemoveAll(filepath.Join(p.cfg.Dir, d.Name())); err != nil {
			p.cfg.Log.Warn("failed to delete a former peer's certificate", "cluster", d.Name(), "error", err)
		}
	}
}
