package kvstore

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// slowRequest is how long a request goes without an answer before its member is asked for a sign of life.
const slowRequest = time.Second

// seat is the member of a store that requests and watches go to, one at a time.
// etcd's client would spread them over all that accept connections, though a
// member that has lost the others, or whose disk hangs, can answer none.
type seat struct {
	client *clientv3.Client
	doubt  func() // has the health check ask the member now

	mu    sync.Mutex
	all   []string        // in an order of our own, so that clients spread over the members
	at    string          // one of all
	here  context.Context // until another member is taken
	leave context.CancelFunc
}

func newSeat(client *clientv3.Client, doubt func()) *seat {
	s := &seat{client: client, all: shuffled(client.Endpoints()), doubt: doubt}
	s.at = s.all[0]
	s.here, s.leave = context.WithCancel(context.Background())
	if s.several() {
		client.SetEndpoints(s.at)
	}
	return s
}

func shuffled(endpoints []string) []string {
	all := slices.Compact(slices.Sorted(slices.Values(endpoints)))
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// others returns the members but the one that is taken, the next one first.
func (s *seat) others() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.all, s.at)
	return slices.Concat(s.all[i+1:], s.all[:i])
}

func (s *seat) several() bool { return len(s.others()) > 0 }

// current returns a context that ends when another member is taken.
func (s *seat) current() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.here
}

// take makes another member the one that requests go to. What waits for a connection goes there too.
func (s *seat) take(endpoint string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Contains(s.all, endpoint) { // else the store has moved meanwhile
		s.sit(endpoint)
	}
}

func (s *seat) sit(endpoint string) {
	s.at = endpoint
	s.client.SetEndpoints(endpoint)
	s.leave()
	s.here, s.leave = context.WithCancel(context.Background())
}

// move names the members anew. The one that is taken stays so, if it is one.
func (s *seat) move(endpoints []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all = shuffled(endpoints); !slices.Contains(s.all, s.at) {
		s.sit(s.all[0])
	}
}

// next takes the next member, if there are several.
func (s *seat) next() {
	if others := s.others(); len(others) > 0 {
		s.take(others[0])
	}
}

// search asks all other members at the same time, and takes the first that
// answers. It returns false if none does.
func (s *seat) search(ctx context.Context, ask func(context.Context, pb.KVClient) error) (found bool) {
	ctx, cancel := context.WithCancel(ctx)
	var asked sync.WaitGroup
	defer asked.Wait()
	defer cancel()
	others := s.others()
	answers := make(chan int, len(others))
	for at, endpoint := range others {
		asked.Go(func() {
			conn, err := s.client.Dial(endpoint)
			if err == nil {
				defer func() { _ = conn.Close() }()
				err = ask(ctx, pb.NewKVClient(conn))
			}
			if err != nil {
				at = -1
			}
			answers <- at
		})
	}
	for range others {
		if at := <-answers; at >= 0 {
			s.take(others[at])
			return true
		}
	}
	return false
}

// repeatable makes a request that does no harm if it is made twice, and makes it
// again if another member is taken while it waits.
func repeatable[T any](ctx context.Context, s *seat, request func(context.Context) (T, error)) (T, error) {
	for {
		here := s.current()
		attempt, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(here, cancel)
		slow := time.AfterFunc(slowRequest, func() {
			if s.several() {
				s.doubt()
			}
		})
		answer, err := withNewestUsers(attempt, func() (T, error) { return request(attempt) })
		slow.Stop()
		stop()
		cancel()
		if err == nil || ctx.Err() != nil || here.Err() == nil {
			return answer, err
		}
	}
}
