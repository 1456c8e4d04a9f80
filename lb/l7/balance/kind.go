package balance

import (
	"encoding/binary"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"causeway/lb/l7/balance/internal/results"
)

// kind returns what the request has in common with those that may fail alike.
func (q *Query) kind() results.Kind { return results.Kind{Caller: q.Caller, Path: q.path()} }

// CallerAt returns the [Query.Caller] of a client's IP.
func CallerAt(address netip.Addr) uint64 {
	ip := address.As16()
	return 31*binary.BigEndian.Uint64(ip[:8]) + binary.BigEndian.Uint64(ip[8:])
}

// path hashes the method and the path, without its query and its IDs. It is 0 for a TCP
// connection.
func (q *Query) path() uint64 {
	if q.Request == nil {
		return 0
	}

	// This runs for most HTTP/2 requests, so it makes a single pass.
	var hash uint64
	for _, c := range q.Request.Method() {
		hash = hash<<5 ^ uint64(c)
	}

	before, classes, length := hash, uint8(0), 0
	endSegment := func() {
		if classes <= decimal || (classes <= decimal|hexadecimal && length >= shortestHexID) {
			hash = before
		}
		hash = (hash ^ '/') * fnvPrime
		before, classes, length = hash, 0, 0
	}
	for _, c := range q.Request.Path() {
		if c == '?' {
			break
		}
		if c == '/' {
			endSegment()
			continue
		}
		hash = (hash ^ uint64(c)) * fnvPrime
		classes |= byteClasses[c]
		length++
	}
	endSegment()

	return hash ^ hash>>32 // FNV's low bits are weak.
}

const (
	fnvPrime = 1099511628211
	// A segment is an ID if it is a number, or a hexadecimal value this long, such as a UUID.
	shortestHexID = 8
)

// The classes of a segment's bytes.
const (
	decimal uint8 = 1 << iota
	hexadecimal
	otherByte
)

var byteClasses = func() (classes [256]uint8) {
	for c := range classes {
		switch {
		case c >= '0' && c <= '9':
			classes[c] = decimal
		case strings.ContainsRune("abcdefABCDEF-", rune(c)):
			classes[c] = hexadecimal
		default:
			classes[c] = otherByte
		}
	}
	return classes
}()

// promptPaths remembers which of a port's paths usually send data soon after their
// headers. Silence on those is a queue or a hang. On any other it may be a quiet watch,
// which looks the same.
//
// A slot holds a path's hash, with a score in its low bits. Concurrent updates may get lost.
type promptPaths struct {
	slots [32]atomic.Uint64
	// doubted is the second in which a silent response has last counted.
	doubted atomic.Int64
}

const (
	// promptLimit is the time from a request to its first data that counts as soon.
	promptLimit = 3 * time.Second
	// maxPromptScore late responses in a row make a prompt path a watch.
	maxPromptScore = 31
)

func (p *promptPaths) slot(path uint64) *atomic.Uint64 { return &p.slots[path%uint64(len(p.slots))] }

// score is positive for a prompt path.
func (p *promptPaths) score(path uint64) uint64 {
	entry := p.slot(path).Load()
	if entry&^maxPromptScore != path&^maxPromptScore {
		return 0
	}
	return entry & maxPromptScore
}

// learn records whether a response's first data came soon.
func (p *promptPaths) learn(path uint64, soon bool) {
	slot := p.slot(path)
	entry := slot.Load()
	score := entry & maxPromptScore
	same := entry&^maxPromptScore == path&^maxPromptScore

	switch {
	case soon && score == 0:
		slot.Store(path&^maxPromptScore | 1)
	case soon && same:
		slot.Store(path&^maxPromptScore | min(score+1, maxPromptScore))
	case score > 0 && soon != same:
		// A frequent path keeps its slot against rare ones.
		slot.Store(entry - 1)
	}
}

// doubtPrompt records that a client has left a response without data. That counts only
// slowly, and not during an outage, or a hang would soon pass for a watch.
func (p *Port) doubtPrompt(path uint64) {
	if p.results.Steering() || p.prompt.score(path) == 0 {
		return
	}
	if second := p.table.now().Unix(); p.prompt.doubted.Swap(second) != second {
		p.prompt.learn(path, false)
	}
}
