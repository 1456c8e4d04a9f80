package filter

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"hash/maphash"
	"maps"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"time"

	"causeway/lb/routing"
	"causeway/lb/routing/credentials"
)

const (
	// hashWait limits how long a request waits for its turn to compute a hash.
	//
	// It then gets 503. Only correct passwords are cached, so each guess needs a turn.
	hashWait = 10 * time.Second
	// hashLanes is the number of queues that clients are spread over.
	hashLanes = 256
)

// passwords holds the password hashes of all routes.
type passwords struct {
	mu   sync.RWMutex
	sets map[routing.ID]*userSet

	// A hash needs its client's lane, and then one of the CPUs. So a client that
	// guesses has one place in the queue, and forwarding keeps half of the CPUs.
	once  sync.Once
	seed  maphash.Seed
	lanes []chan struct{}
	cpus  chan struct{}
}

// userSet is one version of a row.
type userSet struct {
	hashes map[string]string
	// decoys are the hashes in order. Unknown users are checked against one.
	decoys []string

	key []byte // of the HMACs
	// verified maps a user to the HMAC of the last correct password, so that only
	// the first request pays for the hash. It is never larger than hashes.
	verified sync.Map
}

// set replaces a row, and with it all that was verified. row is nil to delete it.
func (p *passwords) set(id routing.ID, row *routing.Users) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if row == nil || len(row.Hashes) == 0 {
		delete(p.sets, id)
		return
	}
	if old := p.sets[id]; old != nil && maps.Equal(old.hashes, row.Hashes) {
		return
	}

	if p.sets == nil {
		p.sets = map[routing.ID]*userSet{}
	}
	p.sets[id] = &userSet{hashes: row.Hashes, decoys: slices.Sorted(maps.Values(row.Hashes)), key: []byte(rand.Text())}
}

func (p *passwords) get(id routing.ID) *userSet {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.sets[id]
}

// verify checks a password. It fails if the request gets no turn in time.
func (p *passwords) verify(
	ctx context.Context, s *userSet, client netip.Addr, user, password string,
) (bool, error) {
	mac := hmac.New(sha256.New, s.key)
	mac.Write([]byte(user + ":" + password))
	digest := mac.Sum(nil)
	if s.remembers(user, digest) {
		return true, nil
	}

	ctx, cancel := context.WithTimeout(ctx, hashWait)
	defer cancel()
	for _, queue := range p.queuesOf(client) {
		select {
		case queue <- struct{}{}:
			defer func() { <-queue }()
		case <-ctx.Done():
			return false, ctx.Err()
		}
		if s.remembers(user, digest) { // A browser sends many requests at once.
			return true, nil
		}
	}

	text, known := s.hashOf(user)
	hash, err := credentials.ParseHash(text)
	if err != nil || !hash.MatchesPassword(password) || !known {
		return false, nil
	}
	s.verified.Store(user, digest)
	return true, nil
}

func (p *passwords) queuesOf(client netip.Addr) [2]chan struct{} {
	p.once.Do(func() {
		p.seed = maphash.MakeSeed()
		p.cpus = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))
		for range hashLanes {
			p.lanes = append(p.lanes, make(chan struct{}, 1))
		}
	})
	network := client.AsSlice()
	network = network[:min(len(network), 8)] // An IPv6 client has a whole /64.
	return [...]chan struct{}{p.lanes[maphash.Bytes(p.seed, network)%hashLanes], p.cpus}
}

func (s *userSet) remembers(user string, digest []byte) bool {
	last, _ := s.verified.Load(user)
	remembered, _ := last.([]byte)
	return hmac.Equal(remembered, digest)
}

// hashOf returns a user's hash. An unknown user gets another's, the same one on
// every node, so that the latency does not reveal which users exist.
func (s *userSet) hashOf(user string) (hash string, known bool) {
	choice := sha256.Sum256([]byte(s.decoys[0] + user))
	hash, known = s.hashes[user]
	if !known {
		hash = s.decoys[binary.BigEndian.Uint64(choice[:])%uint64(len(s.decoys))]
	}
	return hash, known
}
