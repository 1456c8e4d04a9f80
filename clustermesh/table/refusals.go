package table

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// maxRefusals limits the rejected keys recorded per channel, so that a peer
// cannot exhaust an agent's memory. Further rejections are only counted.
const maxRefusals = 1000

// maxRefusalText limits the recorded key and reason, in bytes each. Valid keys
// are shorter than 300 bytes.
const maxRefusalText = 600

// messageTTL is how long a rejected gossip message is reported. It is not
// stored in etcd, so no deletion would clear it, and it may only have overtaken
// its sender's new node entry.
const messageTTL = 20 * time.Second

// RefusedApply is the key of a rejected "clustermesh service apply".
const RefusedApply = "service apply"

// Refusal records a rejected entry and the reason.
type Refusal struct {
	Cluster string // source cluster
	Key     string
	Reason  string
	Count   int // number of consecutive distinct rejections of the key
	Last    time.Time
	message bool
}

func (r Refusal) expired() bool { return r.message && time.Since(r.Last) > messageTTL }

// Refusals tracks rejected entries that still exist in etcd, and recently
// rejected gossip messages. It is safe for concurrent use.
type Refusals struct {
	mu    sync.Mutex
	byKey map[string]map[string]Refusal
	total map[string]int
}

// NewRefusals returns an empty Refusals.
func NewRefusals() *Refusals {
	return &Refusals{byKey: map[string]map[string]Refusal{}, total: map[string]int{}}
}

// Add records that a cluster's key was rejected. It reports whether the
// rejection is new, rather than a repeat of the previous one.
func (r *Refusals) Add(cluster, key string, reason error) bool {
	return r.add(cluster, key, reason, false)
}

// AddMessage is like Add, for a gossip message. The rejection expires unless it
// recurs.
func (r *Refusals) AddMessage(cluster, key string, reason error) {
	r.add(cluster, key, reason, true)
}

func (r *Refusals) add(cluster, key string, reason error, message bool) bool {
	key, text := truncate(key), truncate(reason.Error())
	r.mu.Lock()
	defer r.mu.Unlock()
	keys := r.byKey[cluster]
	if keys == nil {
		keys = map[string]Refusal{}
		r.byKey[cluster] = keys
	}
	old, known := keys[key]
	if known && old.Reason == text {
		old.Last = time.Now()
		old.message = old.message && message
		keys[key] = old
		return false
	}
	r.total[cluster]++
	if (!known && len(keys) >= maxRefusals) || (known && message && !old.message) {
		return true
	}
	keys[key] = Refusal{
		Cluster: cluster, Key: key, Reason: text, Count: old.Count + 1, Last: time.Now(), message: message,
	}
	return true
}

// Clear removes the rejection of a key that is now valid or has been deleted.
func (r *Refusals) Clear(cluster, key string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.byKey[cluster], truncate(key))
}

// Forget removes all rejections for a cluster that is no longer watched.
func (r *Refusals) Forget(cluster string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.byKey, cluster)
	delete(r.total, cluster)
}

func truncate(s string) string {
	if len(s) <= maxRefusalText {
		return s
	}
	return strings.ToValidUTF8(s[:maxRefusalText], "") + "…"
}

// Total returns the number of rejections for a cluster since startup.
func (r *Refusals) Total(cluster string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.total[cluster]
}

// List returns the current rejections, sorted by cluster and key.
func (r *Refusals) List() []Refusal {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []Refusal
	for _, keys := range r.byKey {
		maps.DeleteFunc(keys, func(_ string, refusal Refusal) bool { return refusal.expired() })
		for _, refusal := range keys {
			out = append(out, refusal)
		}
	}
	slices.SortFunc(out, func(a, b Refusal) int {
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Key, b.Key))
	})
	return out
}
