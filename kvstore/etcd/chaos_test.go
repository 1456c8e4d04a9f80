package etcd

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"maps"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/kvstore"
)

// TestMembersUnderRandomFaults kills, wipes and partitions three etcd processes
// while a client writes to and reads from each. Members must return the same
// keys for the same revision, and every read must contain all writes that were
// acknowledged before it began. Only wiping all members resets that history.
//
// CAUSEWAY_SEED selects the sequence of faults, though not their exact timing.
func TestMembersUnderRandomFaults(t *testing.T) {
	testenv.Release(t, testenv.Store)
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("CAUSEWAY_SEED"), "1"), 10, 64)
	must(t, err)
	c := &chaos{t: t, random: rand.New(rand.NewPCG(seed, 0)), members: newMembers(t, 3), faults: map[string]int{}}
	c.network = newPeerNet(t, c.members)
	for _, p := range c.members {
		p.captureLog(t)
		c.clients = append(c.clients, p.rawClient(t, "agent"))
	}
	t.Cleanup(func() {
		for _, p := range c.members {
			p.kill()
		}
		c.outputs.Wait()
	})
	stop := c.load()
	defer func() { stop() }()
	c.converge()

	const rounds = 6
	disaster := c.random.IntN(rounds)
	for round := 0; round < rounds && !t.Failed(); round++ {
		// One member per round may lose its data, so a quorum keeps its own.
		victim := c.random.IntN(3)
		for range 8 {
			c.randomFault(victim)
			c.run(2 * time.Second)
		}
		c.converge()
		if round == disaster {
			c.loseQuorum(victim)
			stop()
			c.wipe(victim)
			stop = c.load()
			c.converge()
		}
	}
	stop()
	t.Logf("seed %d: faults %v, %d acknowledged writes, %d checked reads", seed, c.faults, c.writes, c.reads)
}

type chaos struct {
	t       *testing.T
	random  *rand.Rand
	members []*process
	clients []*clientv3.Client
	network *peerNet
	faults  map[string]int
	outputs sync.WaitGroup

	mu            sync.Mutex
	acknowledged  map[string]int64 // revision by key
	digests       map[int64]uint64 // of all keys, by revision
	next          int
	writes, reads int
}

func (c *chaos) note(fault string, members ...int) {
	c.faults[fault]++
	c.t.Log(fault, members)
}

// run lets the clients work for a random time. No assertion depends on it.
func (c *chaos) run(most time.Duration) {
	<-time.After(time.Duration(c.random.Int64N(int64(most))))
}

func (c *chaos) randomFault(victim int) {
	a := c.random.IntN(3)
	b := (a + 1 + c.random.IntN(2)) % 3
	switch c.random.IntN(8) {
	case 0, 1:
		c.note("kill", a)
		c.members[a].kill()
		if c.random.IntN(2) == 0 {
			c.start(a)
		}
	case 2, 3:
		c.wipe(victim)
		c.start(victim)
	case 4:
		c.note("isolate", a)
		for _, other := range []int{b, 3 - a - b} {
			c.network.block(a, other)
			c.network.block(other, a)
		}
	case 5:
		c.note("block", a, b)
		c.network.block(a, b)
	default:
		c.heal()
	}
}

func (c *chaos) wipe(i int) {
	c.note("wipe", i)
	c.members[i].kill()
	c.members[i].wipe(c.t)
}

// loseQuorum starts two empty members before the survivor. Should they serve,
// the clients find the acknowledged writes missing.
func (c *chaos) loseQuorum(survivor int) {
	c.note("kill", survivor)
	c.members[survivor].kill()
	c.wipe((survivor + 1) % 3)
	c.wipe((survivor + 2) % 3)
	for i := range 3 {
		c.start((survivor + 1 + i) % 3)
		for range 3 {
			c.run(3 * time.Second)
		}
	}
}

// start starts a member unless it runs. None may exit with an error.
func (c *chaos) start(i int) {
	p := c.members[i]
	if p.cmd != nil {
		return
	}
	p.begin(c.t)
	lines := bufio.NewScanner(p.stdout)
	c.outputs.Go(func() {
		for lines.Scan() {
			if lines.Text() != "ready" {
				c.t.Errorf("member %d exited: %s", i, lines.Text())
			}
		}
	})
}

func (c *chaos) heal() {
	c.t.Log("heal")
	c.network.heal()
	for _, i := range c.random.Perm(3) {
		c.start(i)
	}
}

// converge ends all faults and waits until every member serves again.
func (c *chaos) converge() {
	c.heal()
	for i, p := range c.members {
		testenv.Within(c.t, 3*time.Minute, p.config.Name+" serves", func() bool {
			for _, p := range c.members {
				if _, trace, found := strings.Cut(p.logged(c.t), "panic: "); found {
					c.t.Errorf("%s panicked: %.2000s", p.config.Name, trace)
				}
			}
			if c.t.Failed() {
				c.t.FailNow()
			}
			return c.write(c.t.Context(), i) && c.read(c.t.Context(), i, true)
		})
	}
}

// load starts a client for each member, with an empty history.
func (c *chaos) load() (stop func()) {
	c.acknowledged = map[string]int64{}
	c.digests = map[int64]uint64{}
	ctx, cancel := context.WithCancel(c.t.Context())
	var clients sync.WaitGroup
	for i := range c.members {
		clients.Go(func() {
			for wait.Sleep(ctx, 100*time.Millisecond) && !c.t.Failed() {
				// A member without a quorum still serves serializable reads.
				c.read(ctx, i, c.write(ctx, i))
			}
		})
	}
	return func() { cancel(); clients.Wait() }
}

func (c *chaos) write(ctx context.Context, i int) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	c.mu.Lock()
	c.next++
	key := fmt.Sprint(kvstore.Prefix, "chaos/", c.next)
	c.mu.Unlock()
	resp, err := c.clients[i].Put(ctx, key, strconv.Itoa(i))
	if err != nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.acknowledged[key] = resp.Header.Revision
	c.writes++
	return true
}

// read checks one member's keys against the history, if the member responds.
func (c *chaos) read(ctx context.Context, i int, linearizable bool) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	c.mu.Lock()
	missing := maps.Clone(c.acknowledged)
	c.mu.Unlock()
	options := []clientv3.OpOption{clientv3.WithPrefix()}
	if !linearizable {
		options = append(options, clientv3.WithSerializable())
	}
	resp, err := c.clients[i].Get(ctx, kvstore.Prefix+"chaos/", options...)
	if err != nil {
		return false
	}
	revision := resp.Header.Revision
	digest := fnv.New64a()
	for _, kv := range resp.Kvs {
		fmt.Fprintf(digest, "%s=%s@%d\n", kv.Key, kv.Value, kv.ModRevision)
		if missing[string(kv.Key)] == kv.ModRevision {
			delete(missing, string(kv.Key))
		}
	}
	maps.DeleteFunc(missing, func(_ string, at int64) bool { return !linearizable && at > revision })
	if len(missing) > 0 {
		c.t.Errorf("member %d lacks %d acknowledged writes at revision %d", i, len(missing), revision)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if other, seen := c.digests[revision]; seen && other != digest.Sum64() {
		c.t.Errorf("member %d disagrees with an earlier read of revision %d", i, revision)
	}
	c.digests[revision] = digest.Sum64()
	c.reads++
	return true
}
