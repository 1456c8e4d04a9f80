package etcd

import (
	"context"
	"maps"
	"slices"
	"sort"
	"time"

	"github.com/klauspost/compress/s2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

const (
	// snapshotAge is how long a snapshot is kept after its last use. It spans the
	// pauses of a rolling restart.
	snapshotAge = 10 * time.Minute
	// pageBytes is the size at which a proxy's page takes no further key.
	pageBytes = 512 << 10
	// chunkBytes is the size at which a snapshot starts another chunk.
	chunkBytes = 128 << 10
)

// errListAgain makes a client restart its listing at the current revision.
var errListAgain = status.Error(codes.Aborted, "the proxy cannot list that revision")

// forwardedError returns a proxy's response to a failed read of the etcd. Its code
// tells the client whether its listing can resume.
func forwardedError(err error) error {
	if resumable(err) {
		return status.Error(codes.Unavailable, err.Error())
	}
	return status.Error(codes.Aborted, err.Error())
}

// snapshot is a proxy's compressed copy of Prefix at one revision, read from the etcd as
// far as listings have needed it. With the history's events, it serves listings at any
// later revision, so restarted agents do not list across the WAN. The peer's quota limits
// its size.
type snapshot struct {
	revision int64
	// sem is a lock for the fields below. It is also held while a page is fetched.
	sem    chan struct{}
	chunks []chunk
	// next is the first key that has not been fetched, or "" after the last.
	next  string
	bytes int64
	size  pageSizer
	used  time.Time // guarded by history.mu
}

// chunk holds all keys from the previous chunk's end to its own.
type chunk struct {
	end string
	// count is the number of keys from the chunk's first to the end of Prefix.
	count int64
	data  []byte // a RangeResponse, compressed with S2
}

// page returns the first keys of Prefix from a key on, as of a revision. All
// proxies return the same page, whatever their snapshots' revisions.
func (h *history) page(ctx context.Context, from string, revision, limit int64) (*pb.RangeResponse, error) {
	snap, events, err := h.snapshotFor(revision)
	if err != nil {
		return nil, err
	}
	changes, added := changesFrom(events, from)
	changed := slices.Sorted(maps.Keys(changes))
	resp := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: revision}}
	size := 0
	for at := from; at != protocol.PrefixEnd; {
		c, err := snap.chunkAt(ctx, h, at)
		if err != nil {
			if ctx.Err() == nil && !resumable(err) {
				h.dropSnapshot(snap)
			}
			return nil, err
		}
		kvs, err := c.decode()
		if err != nil {
			return nil, err
		}
		skipped := sort.Search(len(kvs), func(i int) bool { return string(kvs[i].Key) >= at })
		if at == from {
			resp.Count = c.count - int64(skipped) + added
		}
		n := sort.SearchStrings(changed, c.end)
		for _, kv := range merge(kvs[skipped:], changed[:n], changes) {
			resp.More = int64(len(resp.Kvs)) >= limit || size >= pageBytes
			if resp.More {
				return resp, nil
			}
			resp.Kvs = append(resp.Kvs, kv)
			size = size + len(kv.Key) + len(kv.Value)
		}
		at = c.end
		changed = changed[n:]
	}
	return resp, nil
}

// snapshotFor returns a snapshot, and the events from there up to a revision that
// the history has reached.
func (h *history) snapshotFor(revision int64) (*snapshot, []*mvccpb.Event, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.snapshot == nil && revision+1 >= h.first {
		h.snapshot = &snapshot{revision: revision, sem: make(chan struct{}, 1), next: kvstore.Prefix, size: h.s.newPageSizer()}
	}
	if h.snapshot == nil || revision < h.snapshot.revision {
		return nil, nil, errListAgain
	}
	h.snapshot.used = time.Now()
	return h.snapshot, h.events[eventsUpTo(h.events, h.snapshot.revision):eventsUpTo(h.events, revision)], nil
}

func (h *history) dropSnapshot(snap *snapshot) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.snapshot == snap {
		h.snapshot = nil
	}
}

// expireSnapshot frees a snapshot that no listing has used lately.
func (h *history) expireSnapshot() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.snapshot != nil && time.Since(h.snapshot.used) > snapshotAge {
		h.snapshot = nil
	}
}

// changesFrom returns the last value of each changed key from a key on, nil if it
// was deleted, and by how much the number of those keys has grown.
func changesFrom(events []*mvccpb.Event, from string) (changes map[string]*mvccpb.KeyValue, added int64) {
	changes = map[string]*mvccpb.KeyValue{}
	for _, ev := range events {
		switch {
		case string(ev.Kv.Key) < from || string(ev.Kv.Key) >= protocol.PrefixEnd:
		case ev.Type == mvccpb.Event_DELETE:
			changes[string(ev.Kv.Key)] = nil
			added--
		default:
			changes[string(ev.Kv.Key)] = ev.Kv
			if ev.Kv.CreateRevision == ev.Kv.ModRevision {
				added++
			}
		}
	}
	return changes, added
}

// merge applies the changes of some keys to kvs. Both are ordered by key.
func merge(kvs []*mvccpb.KeyValue, changed []string, changes map[string]*mvccpb.KeyValue) []*mvccpb.KeyValue {
	merged := make([]*mvccpb.KeyValue, 0, len(kvs)+len(changed))
	for _, key := range changed {
		for ; len(kvs) > 0 && string(kvs[0].Key) <= key; kvs = kvs[1:] {
			if string(kvs[0].Key) != key {
				merged = append(merged, kvs[0])
			}
		}
		if kv := changes[key]; kv != nil {
			merged = append(merged, kv)
		}
	}
	return append(merged, kvs...)
}

// chunkAt returns the chunk that covers a key, and fetches the chunks up to it.
func (p *snapshot) chunkAt(ctx context.Context, h *history, key string) (chunk, error) {
	for {
		select {
		case p.sem <- struct{}{}:
		case <-ctx.Done():
			return chunk{}, ctx.Err()
		}
		if p.next == "" || p.next > key {
			defer func() { <-p.sem }()
			return p.chunks[sort.Search(len(p.chunks), func(i int) bool { return p.chunks[i].end > key })], nil
		}
		// The fetch outlives a client that times out, so that its retry finds the page.
		fetched := make(chan error, 1)
		if !h.s.spawn(func() { fetched <- p.fetch(h.ctx, h.s); <-p.sem }) {
			<-p.sem
			return chunk{}, kvstore.ErrClosed
		}
		select {
		case err := <-fetched:
			if err != nil {
				return chunk{}, err
			}
		case <-ctx.Done():
			return chunk{}, ctx.Err()
		}
	}
}

// fetch reads the next page from the etcd, or only shrinks one that is too large.
// Needs sem.
func (p *snapshot) fetch(ctx context.Context, s *Shared) error {
	// Clients stop at the quota, unless they have to find keys beyond it.
	if s.quota.Bytes > 0 && p.bytes > s.quota.Bytes+maxResponse {
		return status.Error(codes.ResourceExhausted, "the listing exceeds the proxy's quota")
	}
	began := time.Now()
	resp, err := s.page(ctx, p.next, protocol.PrefixEnd, p.revision, p.size.limit)
	took := time.Since(began)
	if err != nil {
		if p.size.failed(err) && tooLarge(err) {
			return nil
		}
		return forwardedError(err)
	}
	_, size, err := entriesOf(resp, p.next, kvstore.Prefix)
	if err == nil {
		err = p.add(resp)
	}
	if err != nil {
		return forwardedError(err)
	}
	p.size.succeeded(size, took, resp.Count)
	return nil
}

// add appends the etcd's next page, which must be valid.
func (p *snapshot) add(resp *clientv3.GetResponse) error {
	more := resp.More && len(resp.Kvs) > 0
	for kvs, count := resp.Kvs, resp.Count; ; {
		n := 0
		size := 0
		for ; n < len(kvs) && size < chunkBytes; n++ {
			size += len(kvs[n].Key) + len(kvs[n].Value)
		}
		data, err := proto.Marshal(&pb.RangeResponse{Kvs: kvs[:n]})
		if err != nil {
			return err
		}
		//lint:ignore SA1019 Its successor is another module.
		c := chunk{end: protocol.PrefixEnd, count: count, data: slices.Clone(s2.Encode(nil, data))}
		p.next = ""
		if more || n < len(kvs) {
			c.end = string(kvs[n-1].Key) + "\x00"
			p.next = c.end
		}
		p.chunks = append(p.chunks, c)
		p.bytes = p.bytes + int64(len(data)+len(c.end)+eventOverhead)
		kvs = kvs[n:]
		count -= int64(n)
		if len(kvs) == 0 {
			return nil
		}
	}
}

func (c chunk) decode() ([]*mvccpb.KeyValue, error) {
	data, err := s2.Decode(nil, c.data)
	if err != nil {
		return nil, err
	}
	var resp pb.RangeResponse
	if err := proto.Unmarshal(data, &resp); err != nil {
		return nil, err
	}
	return resp.Kvs, nil
}
