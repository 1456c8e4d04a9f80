package etcd

import (
	"context"
	"fmt"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"causeway/kvstore"
)

// List implements Store.
func (e *etcd) List(ctx context.Context, prefix string) (entries []kvstore.Entry, err error) {
	for c := newCursor(prefix, e.newPageSizer()); ; {
		from := c.from
		limit := c.size.limit
		_, err := e.listPages(ctx, e.page, c, func(page []kvstore.Entry) (enough bool) {
			entries = append(entries, page...)
			return false
		})
		if err == nil {
			return entries, nil
		}
		// After a timeout, continue with a smaller page unless etcd seems to be down.
		connected, _ := e.tracker.lastResponse()
		if ctx.Err() != nil || !timedOut(err) || !connected || (c.from == from && c.size.limit == limit) {
			return nil, err
		}
	}
}

// cursor is the position of a listing, from which it can resume after a failure.
type cursor struct {
	prefix, from, end string
	// revision is that of all pages, or 0 before the first.
	revision int64
	size     pageSizer
}

func newCursor(prefix string, size pageSizer) *cursor {
	if prefix == "" {
		return &cursor{from: "\x00", end: "\x00", size: size}
	}
	return &cursor{prefix: prefix, from: prefix, end: clientv3.GetPrefixRangeEnd(prefix), size: size}
}

// resumable reports whether a listing can continue at its cursor after err. Other
// errors, such as a compacted revision, require a new listing.
func resumable(err error) bool { return unavailable(err) || errorCode(err) == codeEtcdDown }

// pager reads one page. Revision 0 is the current one.
type pager func(ctx context.Context, from, end string, revision, limit int64) (*clientv3.GetResponse, error)

// listPages passes the entries from c on to take, page by page in key order, and
// advances c. Each page has its own request timeout. If take stops the listing, rest
// is the number of remaining entries.
func (e *etcd) listPages(
	ctx context.Context, read pager, c *cursor, take func(page []kvstore.Entry) (enough bool),
) (rest int, err error) {
	for {
		began := time.Now()
		resp, err := read(ctx, c.from, c.end, c.revision, c.size.limit)
		took := time.Since(began)
		if err != nil {
			if c.size.failed(err) && tooLarge(err) {
				continue
			}
			return 0, e.requestError("list", c.prefix, err)
		}
		if c.revision == 0 {
			c.revision = resp.Header.Revision
		}
		page, size, err := entriesOf(resp, c.from, c.prefix)
		if err != nil {
			return 0, e.requestError("list", c.prefix, err)
		}
		enough := take(page)
		if !resp.More || len(page) == 0 {
			return 0, nil
		}
		if enough {
			return max(0, int(resp.Count)-len(page)), nil
		}
		c.from = page[len(page)-1].Key + "\x00"
		c.size.succeeded(size, took, resp.Count)
	}
}

func (e *etcd) page(ctx context.Context, from, end string, revision, limit int64) (*clientv3.GetResponse, error) {
	return e.get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(limit), clientv3.WithRev(revision))
}

// entriesOf returns the entries of a page, and their size in bytes. It rejects keys
// that are out of range or out of order, because a listing whose pages do not
// advance would never end.
func entriesOf(resp *clientv3.GetResponse, from, prefix string) (page []kvstore.Entry, size int, err error) {
	last := ""
	page = make([]kvstore.Entry, 0, len(resp.Kvs))
	for _, pair := range resp.Kvs {
		key := string(pair.Key)
		if !strings.HasPrefix(key, prefix) || key < from || key <= last {
			return nil, 0, fmt.Errorf("the server returned the unrequested key %.200q", key)
		}
		last = key
		size += len(key) + len(pair.Value)
		page = append(page, kvstore.Entry{Key: key, Value: pair.Value, Revision: pair.ModRevision})
	}
	return page, size, nil
}

// tooLarge reports whether a response exceeded maxResponse. gRPC rejects it by its
// length, without reading it.
func tooLarge(err error) bool {
	return err != nil && errorCode(err) == codes.ResourceExhausted && strings.Contains(err.Error(), "larger than max")
}
