package etcd

import (
	"time"

	"causeway/kvstore/internal/protocol"
)

const (
	// firstRemotePage is the first page from another cluster, whose link may be slow.
	firstRemotePage = protocol.ListPage / 4
	// smallPage is how many of etcd's largest values fit into maxResponse.
	smallPage = maxResponse / (2 << 20)
	// maxPageGrowth is the most by which a page exceeds the previous one.
	maxPageGrowth = 8
)

// pageLimit returns the page size for a listing with the given number of keys left.
// etcd counts all of those for each page, so large listings need larger pages.
func pageLimit(left int64) int64 { return min(max(left/25, protocol.ListPage), 8*protocol.ListPage) }

// pageSizer chooses the number of keys in each page of a listing.
type pageSizer struct {
	limit int64
	// timeout returns the current timeout of a page.
	timeout func() time.Duration
	// timed makes pages take about half of that. It is off within a cluster until a
	// page times out, because there a slow page usually waits in the server's queue,
	// and smaller pages would add to the load.
	timed bool
}

// newPageSizer returns the sizer for pages that come directly from etcd.
func (e *etcd) newPageSizer() pageSizer {
	s := pageSizer{limit: protocol.ListPage, timeout: func() time.Duration { return e.wan.timeout(e.timeout) }}
	if e.wan != nil {
		s.limit = firstRemotePage
		s.timed = true
	}
	return s
}

// succeeded records a page of size bytes, and the number of keys left before it.
func (s *pageSizer) succeeded(size int, took time.Duration, left int64) {
	growth := 2.0
	if s.timed {
		growth = min(max(float64(s.timeout()/2)/float64(max(took, 1)), 0.5), maxPageGrowth)
	}
	// Stay well below maxResponse, in case the next values are larger.
	growth = min(growth, max(1, maxResponse/2/float64(max(size, 1))))
	s.limit = min(max(int64(float64(s.limit)*growth), min(s.limit, smallPage)), pageLimit(left))
}

// failed records a failed page, and reports whether the next one is smaller.
func (s *pageSizer) failed(err error) (shrunk bool) {
	switch {
	case tooLarge(err) && s.limit > 1:
		s.limit = min(s.limit/2, smallPage)
	case timedOut(err) && s.limit > smallPage:
		s.limit = max(s.limit/4, smallPage)
		s.timed = true
	default:
		return false
	}
	return true
}
