//go:build linux

package server

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/grpc"

	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/kvstore/internal/protocol"
)

// serveRange responds as etcd would if it had only the visible entries. Limits,
// counts and More therefore reveal nothing about the others.
func (r *filteredReader) serveRange(ctx context.Context, req *pb.RangeRequest, handler grpc.UnaryHandler) (any, error) {
	// etcd always authorizes the user and waits for a quorum. It also reads the
	// keys if none are hidden.
	upstream := &pb.RangeRequest{Key: []byte(kvstore.Prefix), CountOnly: true, Serializable: req.Serializable}
	before, err := r.selectionAt(ctx, r.kv.Rev())
	switch {
	case r.indirect:
		upstream.Key = []byte(etcd.FilteredPrefix)
	case err == nil && before.Admit == nil:
		upstream = req
	}
	result, err := handler(ctx, upstream)
	if err != nil {
		return nil, err
	}
	resp := result.(*pb.RangeResponse)
	revision := resp.Header.Revision
	s, err := r.selectionAt(ctx, revision)
	switch {
	case err != nil:
		return nil, err
	case req.Revision > revision:
		return nil, rpctypes.ErrGRPCFutureRev
	case req.Revision > 0 && !r.hadSelection(ctx, s, req.Revision):
		return nil, rpctypes.ErrGRPCCompacted
	case upstream == req && s.Admit == nil:
		return resp, nil
	case !withinPrefix(req.Key, req.RangeEnd):
		return nil, rpctypes.ErrGRPCPermissionDenied
	case req.Revision > 0:
		revision = req.Revision
	}

	page := newVisiblePage(req, resp.Header)
	stopsEarly := s.Within != "" && page.isPlain()
	err = r.scan(ctx, req.Key, req.RangeEnd, revision, func(kv *mvccpb.KeyValue) bool {
		page.add(s.show(kv))
		return !stopsEarly || !page.isFull()
	})
	if err != nil {
		return nil, err
	}

	if stopsEarly && page.isFull() {
		if page.resp.Count, err = r.countVisible(ctx, s, req, revision); err != nil {
			return nil, err
		}
		page.resp.More = !req.CountOnly && page.resp.Count > req.Limit
	}
	return page.finish(), nil
}

// countVisible reads only the entries that a selection may hide. The index counts the others.
func (r *filteredReader) countVisible(
	ctx context.Context, s *compiled, req *pb.RangeRequest, revision int64,
) (int64, error) {
	all, err := r.readRange(ctx, req.Key, req.RangeEnd, mvcc.RangeOptions{Rev: revision, CountOnly: true})
	if err != nil {
		return 0, err
	}

	count := int64(all.Count)
	from := max(string(req.Key), s.Within)
	end := min(string(req.RangeEnd), clientv3.GetPrefixRangeEnd(s.Within))
	if from >= end {
		return count, nil
	}

	err = r.scan(ctx, []byte(from), []byte(end), revision, func(kv *mvccpb.KeyValue) bool {
		if s.show(kv) == nil {
			count--
		}
		return true
	})
	return count, err
}

// scan visits the entries of a range in key order, until visit returns false.
func (r *filteredReader) scan(
	ctx context.Context, from, end []byte, revision int64, visit func(*mvccpb.KeyValue) bool,
) error {
	if len(end) == 0 {
		end = nil // to mvcc, an empty end means all further keys
	}
	for {
		kvs, err := r.read(ctx, from, end, revision)
		if err != nil {
			return err
		}
		for _, kv := range kvs {
			if !visit(kv) {
				return nil
			}
		}
		if len(kvs) < protocol.ListPage {
			return nil
		}
		from = slices.Concat(kvs[len(kvs)-1].Key, []byte{0})
	}
}

// visiblePage applies a range request's options to the visible entries.
type visiblePage struct {
	req  *pb.RangeRequest
	resp *pb.RangeResponse
	// sorted is true unless the request wants ascending keys.
	sorted bool
}

func newVisiblePage(req *pb.RangeRequest, header *pb.ResponseHeader) *visiblePage {
	sorted := req.SortTarget != pb.RangeRequest_KEY || req.SortOrder == pb.RangeRequest_DESCEND
	return &visiblePage{req: req, resp: &pb.RangeResponse{Header: header}, sorted: sorted}
}

// isPlain reports whether the request is for the first entries of a range of keys.
func (p *visiblePage) isPlain() bool {
	req := p.req
	byRevision := req.MinModRevision|req.MaxModRevision|req.MinCreateRevision|req.MaxCreateRevision != 0
	return !p.sorted && !byRevision && len(req.RangeEnd) > 0
}

// isFull reports whether further entries of a plain request would only be counted.
func (p *visiblePage) isFull() bool {
	return p.req.CountOnly || (p.req.Limit > 0 && int64(len(p.resp.Kvs)) >= p.req.Limit)
}

// add takes the next entry, or nil for a hidden one.
func (p *visiblePage) add(kv *mvccpb.KeyValue) {
	if kv == nil {
		return
	}
	p.resp.Count++
	within := func(revision, least, most int64) bool { return revision >= least && (most == 0 || revision <= most) }
	switch req := p.req; {
	case req.CountOnly, !within(kv.ModRevision, req.MinModRevision, req.MaxModRevision),
		!within(kv.CreateRevision, req.MinCreateRevision, req.MaxCreateRevision):
	case p.sorted || req.Limit <= 0 || int64(len(p.resp.Kvs)) <= req.Limit:
		p.resp.Kvs = append(p.resp.Kvs, kv)
	}
}

func (p *visiblePage) finish() *pb.RangeResponse {
	req := p.req
	resp := p.resp
	if p.sorted {
		slices.SortStableFunc(resp.Kvs, p.compare)
	}
	if req.Limit > 0 && int64(len(resp.Kvs)) > req.Limit {
		resp.Kvs = resp.Kvs[:req.Limit]
		resp.More = true
	}
	if req.KeysOnly {
		for _, kv := range resp.Kvs {
			kv.Value = nil
		}
	}
	return resp
}

func (p *visiblePage) compare(a, b *mvccpb.KeyValue) int {
	if p.req.SortOrder == pb.RangeRequest_DESCEND {
		a, b = b, a
	}
	switch p.req.SortTarget {
	case pb.RangeRequest_VERSION:
		return cmp.Compare(a.Version, b.Version)
	case pb.RangeRequest_CREATE:
		return cmp.Compare(a.CreateRevision, b.CreateRevision)
	case pb.RangeRequest_MOD:
		return cmp.Compare(a.ModRevision, b.ModRevision)
	case pb.RangeRequest_VALUE:
		return bytes.Compare(a.Value, b.Value)
	}
	return bytes.Compare(a.Key, b.Key)
}
