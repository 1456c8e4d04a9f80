package kvstore

import (
	"context"
	"fmt"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
)

const (
	// listPage is the usual number of keys per page of a listing. Pages shrink if a
	// response would exceed maxResponse.
	listPage = 1000
	// smallPage is how many of etcd's largest values fit into maxResponse.
	smallPage = maxResponse / (2 << 20)
)

// pageLimit returns the page size for a listing with the given number of keys left.
// etcd counts all of those for each page, so large listings need larger pages.
func pageLimit(left int64) int64 { return min(max(left/25, listPage), 8*listPage) }

// List implements Store.
func (e *etcd) List(ctx context.Context, prefix string) (entries []Entry, err error) {
	_, _, err = e.list(ctx, prefix, func(page []Entry) (enough bool) {
		entries = append(entries, page...)
		return false
	})
	if err != nil {
		return nil, err
	}
	return entries, nil
}

// list passes all entries under prefix to take, page by page in key order, and
// returns the revision at which it read them. Each page has its own request timeout.
// If take stops the listing, rest is the number of remaining entries.
func (e *etcd) list(
	ctx context.Context, prefix string, take func(page []Entry) (enough bool),
) (revision int64, rest int, err error) {
	return e.listPages(ctx, e.page, prefix, take)
}

// pager reads one page. Revision 0 is the current one.
type pager func(ctx context.Context, from, end string, revision, limit int64) (*clientv3.GetResponse, error)

// listPages is list with another source of pages.
func (e *etcd) listPages(
	ctx context.Context, read pager, prefix string, take func(page []Entry) (enough bool),
) (revision int64, rest int, err error) {
	from, end := prefix, clientv3.GetPrefixRangeEnd(prefix)
	if prefix == "" {
		from, end = "\x00", "\x00"
	}
	for limit := int64(listPage); ; {
		resp, err := read(ctx, from, end, revision, limit)
		if limit > 1 && tooLarge(err) {
			limit = min(limit/2, smallPage)
			continue
		}
		if err != nil {
			return 0, 0, e.requestError("list", prefix, err)
		}
		if revision == 0 {
			revision = resp.Header.Revision
		}
		page, size, err := entriesOf(resp, from, prefix)
		if err != nil {
			return 0, 0, e.requestError("list", prefix, err)
		}
		enough := take(page)
		if !resp.More || len(page) == 0 {
			return revision, 0, nil
		}
		if enough {
			return revision, max(0, int(resp.Count)-len(page)), nil
		}
		from = page[len(page)-1].Key + "\x00"
		if size < maxResponse/4 {
			limit = min(2*limit, pageLimit(resp.Count))
		}
	}
}

func (e *etcd) page(ctx context.Context, from, end string, revision, limit int64) (*clientv3.GetResponse, error) {
	ctx, cancel := e.request(ctx)
	defer cancel()
	before := e.tracker.lastPosition()
	resp, err := idempotent(ctx, e.selector, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return e.client.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(limit), clientv3.WithRev(revision))
	})
	if err != nil {
		return nil, err
	}
	e.tracker.recordLinearizable(before, resp.Header)
	return resp, nil
}

// entriesOf returns the entries of a page, and their size in bytes. It rejects keys
// that are out of range or out of order, because a listing whose pages do not
// advance would never end.
func entriesOf(resp *clientv3.GetResponse, from, prefix string) (page []Entry, size int, err error) {
	last := ""
	for _, kv := range resp.Kvs {
		key := string(kv.Key)
		if !strings.HasPrefix(key, prefix) || key < from || key <= last {
			return nil, 0, fmt.Errorf("the server returned the unrequested key %.200q", key)
		}
		last = key
		size += len(key) + len(kv.Value)
		page = append(page, Entry{Key: key, Value: kv.Value, Revision: kv.ModRevision})
	}
	return page, size, nil
}

// tooLarge reports whether a response exceeded maxResponse. gRPC rejects it by its
// length, without reading it.
func tooLarge(err error) bool {
	return err != nil && errorCode(err) == codes.ResourceExhausted && strings.Contains(err.Error(), "larger than max")
}
