package proxyrecord

import (
	"hash/maphash"
	"net/netip"
	"time"
)

// answerLifetime is how long the agent is assumed to remember an answer. Its cache
// is bounded, so it gets a reminder after that.
const answerLifetime = 30 * time.Second

var answerSeed = maphash.MakeSeed()

// recentAnswers remembers the last name that each pod resolved to each IP. It is
// a direct-mapped cache: a collision only makes an answer count as new.
type recentAnswers struct {
	since time.Time
	slots [512]uint64
}

// add records a DNS answer, and reports whether any part of it is new.
func (a *recentAnswers) add(r *Record) (isNew bool) {
	if len(r.IPs) == 0 {
		return false
	}

	if r.End.Sub(a.since).Abs() > answerLifetime {
		*a = recentAnswers{since: r.End}
	}

	name := maphash.Bytes(answerSeed, r.Host)
	for _, ip := range r.IPs {
		pair := maphash.Comparable(answerSeed, [2]netip.Addr{r.Client.Addr(), ip})
		slot := &a.slots[pair%uint64(len(a.slots))]
		isNew = isNew || *slot != pair^name
		*slot = pair ^ name
	}
	return isNew
}
