package etcd

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// slowRequest is how long a request may take before it triggers a health check.
const slowRequest = time.Second

// endpointSelector sends all requests and watches to one etcd member at a time.
// etcd's client would balance them over all members that accept connections,
// including one that is partitioned from the others or whose disk hangs.
type endpointSelector struct {
	client      *clientv3.Client
	checkHealth func() // triggers a health check

	mu       sync.Mutex
	all      []string        // shuffled, so that clients spread over the members
	endpoint string          // the selected member
	selected context.Context // ends when another member is selected
	deselect context.CancelFunc
}

func newEndpointSelector(client *clientv3.Client, checkHealth func()) *endpointSelector {
	s := &endpointSelector{client: client, all: shuffled(client.Endpoints()), checkHealth: checkHealth}
	s.endpoint = s.all[0]
	s.selected, s.deselect = context.WithCancel(context.Background())
	if s.hasOthers() {
		client.SetEndpoints(s.endpoint)
	}
	return s
}

func shuffled(endpoints []string) []string {
	all := slices.Compact(slices.Sorted(slices.Values(endpoints)))
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// others returns the members that are not selected, the next one first.
func (s *endpointSelector) others() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.all, s.endpoint)
	return slices.Concat(s.all[i+1:], s.all[:i])
}

func (s *endpointSelector) hasOthers() bool { return len(s.others()) > 0 }

// current returns a context that ends when another member is selected.
func (s *endpointSelector) current() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.selected
}

// switchTo selects a member. Requests that are waiting for a connection also go
// there.
func (s *endpointSelector) switchTo(endpoint string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Contains(s.all, endpoint) { // otherwise the endpoints have changed meanwhile
		s.set(endpoint)
	}
}

func (s *endpointSelector) set(endpoint string) {
	s.endpoint = endpoint
	s.client.SetEndpoints(endpoint)
	s.deselect()
	s.selected, s.deselect = context.WithCancel(context.Background())
}

// setEndpoints replaces the members. It keeps the selected one if possible.
func (s *endpointSelector) setEndpoints(endpoints []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = shuffled(endpoints)
	if !slices.Contains(s.all, s.endpoint) {
		s.set(s.all[0])
	}
}

// switchToNext selects the next member, if there are several.
func (s *endpointSelector) switchToNext() {
	if others := s.others(); len(others) > 0 {
		s.switchTo(others[0])
	}
}

// failOver probes all other members concurrently, and selects the first that
// responds. It returns false if none does.
func (s *endpointSelector) failOver(ctx context.Context, probe func(context.Context, pb.KVClient) error) (found bool) {
	ctx, cancel := context.WithCancel(ctx)
	var probes sync.WaitGroup
	defer probes.Wait()
	defer cancel()
	others := s.others()
	results := make(chan int, len(others))
	for i, endpoint := range others {
		probes.Go(func() {
			conn, err := s.client.Dial(endpoint)
			if err == nil {
				defer func() { _ = conn.Close() }()
				err = probe(ctx, pb.NewKVClient(conn))
			}
			if err != nil {
				i = -1
			}
			results <- i
		})
	}
	for range others {
		if i := <-results; i >= 0 {
			s.switchTo(others[i])
			return true
		}
	}
	return false
}

// idempotent makes a request that is safe to repeat, and retries it if another
// member is selected before the response arrives.
func idempotent[T any](ctx context.Context, s *endpointSelector, request func(context.Context) (T, error)) (T, error) {
	for {
		selected := s.current()
		attempt, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(selected, cancel)
		slow := time.AfterFunc(slowRequest, func() {
			if s.hasOthers() {
				s.checkHealth()
			}
		})
		resp, err := retryOnAuthChange(attempt, func() (T, error) { return request(attempt) })
		slow.Stop()
		stop()
		cancel()
		if err == nil || ctx.Err() != nil || selected.Err() == nil {
			return resp, err
		}
	}
}
