package relay

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
)

func keyPair(t *testing.T) (client, agent *keys) {
	t.Helper()
	client, err1 := newKeys(true)
	agent, err2 := newKeys(false)
	if err := errors.Join(err1, err2, client.deriveShared(agent.public[:]),
		agent.deriveShared(client.public[:])); err != nil {
		t.Fatal(err)
	}
	return client, agent
}

// noise returns incompressible data.
func noise(seed byte, size int) []byte {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(data)
	return data
}

// memory stands in for the API server, with one object and both of its ends.
type memory struct {
	client, agent *end
	cost          budget

	mu      sync.Mutex
	history []session
	stored  int // bytes in all versions
}

// newMemory returns an object whose watches, like real ones after a relist,
// skip versions and repeat old ones.
func newMemory(t *testing.T, seed uint64) *memory {
	m := &memory{history: []session{{}}, cost: newBudget(Queries)}
	client, agent := keyPair(t)
	m.client = &end{
		keys: client, maxPart: slotPartSize, put: m.put("spec"),
		peerHalf: m.watch(t, seed, func(s session) half { return s.Status }),
	}
	m.agent = &end{
		keys: agent, maxPart: partSize, put: m.put("status"),
		peerHalf: m.watch(t, ^seed, func(s session) half { return s.Spec }),
	}
	return m
}

func (m *memory) put(which string) putFunc {
	return func(_ context.Context, h half, keepData bool) error {
		m.mu.Lock()
		defer m.mu.Unlock()
		next := m.history[len(m.history)-1]
		// Decoding into an existing value has the effect of a merge patch.
		err := json.Unmarshal(next.patch(which, h, keepData), &next)
		m.history = append(m.history, next)
		m.stored += len(next.marshal(Queries))
		m.cost.charge(&next)
		return err
	}
}

func (m *memory) watch(t *testing.T, seed uint64, peer func(session) half) <-chan half {
	latest := make(chan half, 1)
	random := rand.New(rand.NewPCG(seed, 0))
	go func() {
		for {
			select {
			case <-t.Context().Done():
				return
			case <-time.After(time.Duration(1+random.IntN(100)) * time.Millisecond):
			}
			m.mu.Lock()
			version := len(m.history) - 1
			if random.IntN(3) == 0 {
				version = random.IntN(len(m.history))
			}
			replace(latest, peer(m.history[version]))
			m.mu.Unlock()
		}
	}()
	return latest
}

func (m *memory) total() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.stored
}

func start(t *testing.T, e *end) (net.Conn, <-chan error) {
	near, far := net.Pipe()
	done := make(chan error, 1)
	go func() { done <- e.relay(t.Context(), far) }()
	return near, done
}

func TestStreamSurvivesSkippedAndRepeatedVersions(t *testing.T) {
	for seed, size := range []int{1, 4 << 10, slotPartSize, slotPartSize + 1, partSize - 1, partSize, 2*partSize + 1} {
		bubble.Test(t, func(t *testing.T) {
			m := newMemory(t, uint64(seed))
			client, clientDone := start(t, m.client)
			agent, agentDone := start(t, m.agent)
			request := noise(1, size)
			response := noise(2, size)
			var writers sync.WaitGroup
			writers.Go(func() { client.Write(request) })
			writers.Go(func() { agent.Write(response) })
			got := make([]byte, size)
			if _, err := io.ReadFull(agent, got); err != nil || !bytes.Equal(got, request) {
				t.Fatalf("request of %d bytes differs: %v", size, err)
			}
			go func() { writers.Wait(); agent.Close() }()
			if got, err := io.ReadAll(client); err != nil || !bytes.Equal(got, response) {
				t.Fatalf("response of %d bytes differs: got %d, %v", size, len(got), err)
			}
			if err := errors.Join(<-clientDone, <-agentDone); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestStreamRejectsBadParts(t *testing.T) {
	client, agent := keyPair(t)
	stranger, _ := keyPair(t)
	first := client.seal(1, []byte("first"))
	for name, tc := range map[string]struct {
		second half
		want   string
	}{
		"replayed":           {half{Part: 2, Data: first}, "authentication"},
		"reflected":          {half{Part: 2, Data: agent.seal(2, []byte("x"))}, "authentication"},
		"another connection": {half{Part: 2, Data: stranger.seal(2, []byte("x"))}, "authentication"},
		"truncated":          {half{Part: 2, Data: client.seal(2, []byte("x"))[:17]}, "authentication"},
		"empty":              {half{Part: 2}, "authentication"},
		"after a gap":        {half{Part: 3, Data: client.seal(3, []byte("x"))}, "part 2 was lost"},
		"oversized":          {half{Part: 2, Data: client.seal(2, make([]byte, partSize+1))}, "too long"},
	} {
		bubble.Test(t, func(t *testing.T) {
			theirs := make(chan half, 2)
			theirs <- half{Part: 1, Data: first}
			theirs <- tc.second
			conn, done := start(t, &end{
				keys: agent, peerHalf: theirs, maxPart: partSize,
				put: func(context.Context, half, bool) error { return nil },
			})
			got, _ := io.ReadAll(conn)
			if err := <-done; string(got) != "first" || err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("%s: delivered %.20q, error %v, want %q", name, got, err, tc.want)
			}
		})
	}
}

func TestStreamEndsWhenThePeerIsGone(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		_, done := start(t, newMemory(t, 1).agent)
		select {
		case err := <-done:
			if err == nil {
				t.Error("no error")
			}
		case <-time.After(2 * peerTimeout):
			t.Error("the agent's own heartbeats keep the connection open")
		}
	})
}

func TestIdleStreamStoresNoData(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := newMemory(t, 1)
		client, _ := start(t, m.client)
		agent, done := start(t, m.agent)
		go io.Copy(io.Discard, client)
		agent.Write(noise(1, 100<<10))
		time.Sleep(5 * time.Second)
		before := m.total()
		time.Sleep(10 * time.Minute)
		if idle := m.total() - before; idle > 20<<10 || len(done) > 0 {
			t.Errorf("ten idle minutes stored %d bytes; ended: %v", idle, len(done) > 0)
		}
	})
}

func TestBusyStreamStaysWithinBudget(t *testing.T) {
	for _, upload := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			m := newMemory(t, 1)
			m.agent.put, m.agent.maxPart = m.cost.throttle(m.agent.put), m.cost.maxPart()
			to, clientDone := start(t, m.client)
			from, agentDone := start(t, m.agent)
			if upload {
				from, to = to, from
			}
			go io.Copy(from, rand.NewChaCha8([32]byte{}))
			go io.Copy(io.Discard, to)
			time.Sleep(10 * time.Minute)
			if got := m.total(); got < 8<<20 || got > 14<<20 || len(clientDone)+len(agentDone) > 0 {
				t.Errorf("upload %v: stored %d bytes in ten minutes; %d ends gave up",
					upload, got, len(clientDone)+len(agentDone))
			}
		})
	}
}
