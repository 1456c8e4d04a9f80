//go:build linux

package etcd

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/kvstore/quota"
)

// startObserved starts an etcd that serves its metrics.
func startObserved(t *testing.T) *process {
	p := startProcess(t)
	p.kill()
	p.config.ListenHealth = port.Reserve(t)
	p.start(t)
	return p
}

// metric sums the series whose name and labels match a regular expression.
func (p *process) metric(t *testing.T, series string) (sum int) {
	t.Helper()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get("http://" + p.config.ListenHealth + "/metrics")
	must(t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	must(t, err)
	for _, m := range regexp.MustCompile(`(?m)^`+series+` (\S+)$`).FindAllSubmatch(text, -1) {
		value, err := strconv.ParseFloat(string(m[1]), 64)
		must(t, err)
		sum += int(value)
	}
	return sum
}

const watchersMetric = "etcd_debugging_mvcc_watcher_total"

// faultyConn counts, delays or alters the data that a connection reads.
type faultyConn struct {
	net.Conn
	read func(data []byte)
}

func (c faultyConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.read(b[:n])
	return n, err
}

// site is a cluster whose nodes watch a peer's etcd. They rank in order.
type site struct {
	t      *testing.T
	etcd   *process
	writer kvstore.Store
	nodes  []*siteNode
	// wan counts the bytes that all nodes have read from the etcd.
	wan atomic.Int64
	// peers is the number of peers that each node claims to have.
	peers int
}

type siteNode struct {
	*Shared
	*mirror
	proxy kvstore.Proxy
	stop  func()
	// hung, forging and cutOff are faults: the proxy sends nothing, it alters the
	// value "honest", and the node cannot connect to the etcd.
	hung, forging, cutOff atomic.Bool
}

func startSite(t *testing.T, nodes int, prepare func(*site)) *site {
	s := &site{t: t, etcd: startObserved(t)}
	s.writer = s.etcd.dial(t, nil)
	for i := range nodes {
		s.nodes = append(s.nodes, &siteNode{proxy: kvstore.Proxy{Node: fmt.Sprint("node", i), Address: port.Reserve(t)}})
	}
	if prepare != nil {
		prepare(s)
	}
	for i := range nodes {
		s.start(i)
	}
	return s
}

func (s *site) start(i int) {
	t := s.t
	n := s.nodes[i]
	ctx, cancel := context.WithCancel(context.Background())
	cfg := s.etcd.client
	cfg.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		if n.cutOff.Load() {
			return nil, os.ErrPermission
		}
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		return faultyConn{conn, func(data []byte) { s.wan.Add(int64(len(data))) }}, err
	}
	store, err := DialShared(ctx, cfg,
		SharedConfig{Name: "west", Peers: func() int { return s.peers }, Dial: func(dial context.Context, p kvstore.Proxy) (net.Conn, error) {
			to := s.nodes[slices.IndexFunc(s.nodes, func(n *siteNode) bool { return n.proxy.Node == p.Node })]
			conn, err := new(net.Dialer).DialContext(dial, "tcp", p.Address)
			return faultyConn{conn, func(data []byte) {
				for to.hung.Load() && wait.Sleep(ctx, 10*time.Millisecond) {
				}
				if to.forging.Load() {
					copy(data, bytes.ReplaceAll(data, []byte("honest"), []byte("forged")))
				}
			}}, err
		}})
	must(t, err)
	var listener net.Listener
	must(t, port.Again(func() (err error) { listener, err = net.Listen("tcp", n.proxy.Address); return err }))
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := NewProxyServer(func(string) *Shared { return store }).Serve(ctx, listener); err != nil {
			t.Error(err)
		}
	})
	var proxies []kvstore.Proxy
	for _, other := range s.nodes {
		proxies = append(proxies, kvstore.Proxy{Node: other.proxy.Node, Address: other.proxy.Address, Self: other == n})
	}
	store.SetProxies(proxies, len(s.nodes))
	n.Shared, n.mirror = store, startMirror(t, store, kvstore.Prefix)
	n.stop = sync.OnceFunc(func() { cancel(); serving.Wait(); must(t, store.Close()) })
	t.Cleanup(n.stop)
}

// mirror applies a watch's events to a map.
type mirror struct {
	lock     sync.Mutex
	values   map[string]string
	listings int
	forged   bool
}

func startMirror(t *testing.T, s kvstore.Store, prefix string) *mirror {
	m := &mirror{values: map[string]string{}}
	batches := s.Watch(t.Context(), prefix)
	go func() {
		for b := range batches {
			m.lock.Lock()
			for _, ev := range b.Events {
				applyTo(m.values, ev)
				m.forged = m.forged || string(ev.Value) == "forged"
			}
			if b.Listed {
				m.listings++
			}
			m.lock.Unlock()
		}
	}()
	return m
}

func (m *mirror) has(want map[string]string) bool {
	m.lock.Lock()
	defer m.lock.Unlock()
	return m.listings > 0 && maps.Equal(m.values, want)
}

func (m *mirror) record() (listings int, forged bool) {
	m.lock.Lock()
	defer m.lock.Unlock()
	return m.listings, m.forged
}

func contents(t *testing.T, s kvstore.Store) map[string]string {
	var entries []kvstore.Entry
	testenv.Eventually(t, "etcd is listed", func() bool {
		var err error
		entries, err = s.List(t.Context(), kvstore.Prefix)
		return err == nil
	})
	want := map[string]string{}
	for _, e := range entries {
		want[e.Key] = string(e.Value)
	}
	return want
}

// converge waits until the nodes from first on hold exactly the etcd's entries.
func (s *site) converge(first int) {
	s.t.Helper()
	want := contents(s.t, s.writer)
	for _, n := range s.nodes[first:] {
		testenv.Eventually(s.t, n.proxy.Node+" has the etcd's entries", func() bool {
			return n.has(want) && n.Status().Connected
		})
	}
}

func (s *site) awaitVia(i int, via ...string) {
	s.t.Helper()
	testenv.Eventually(s.t, fmt.Sprintf("node%d watches via %v", i, via), func() bool {
		status := s.nodes[i].Status()
		return status.Connected && slices.Equal(status.Via, via)
	})
}

func (s *site) awaitWatchers(want int) {
	s.t.Helper()
	testenv.Eventually(s.t, fmt.Sprintf("etcd has %d watchers", want), func() bool {
		return s.etcd.metric(s.t, watchersMetric) == want
	})
}

func (s *site) wantListings(first, want int) {
	s.t.Helper()
	for _, n := range s.nodes[first:] {
		if got, _ := n.record(); got != want {
			s.t.Errorf("%s has listed %d times, want %d", n.proxy.Node, got, want)
		}
	}
}

// fill writes keys with values of 1,000 bytes.
func fill(t *testing.T, s kvstore.Store, name string, keys int) {
	for at := 0; at < keys; at += 100 {
		var ops []kvstore.Op
		for i := at; i < min(at+100, keys); i++ {
			ops = append(ops, kvstore.Op{
				Kind: kvstore.OpPut, Key: fmt.Sprintf("%s%s/%05d", kvstore.Prefix, name, i),
				Value: fmt.Appendf(nil, "%01000d", rand.Int()),
			})
		}
		must(t, s.Txn(t.Context(), nil, ops))
	}
}

func TestSharedWatchCrossesTheWANTwice(t *testing.T) {
	testenv.Default(t) // It transfers megabytes, which is slow in the unit tests' race run.
	t.Parallel()
	const size = 2500 * 1000
	s := startSite(t, 10, func(s *site) { fill(t, s.writer, "old", 2500); compact(t, s.writer) })
	s.converge(0)
	s.awaitVia(9, "node0", "node1")
	s.awaitWatchers(2)

	before := s.wan.Load()
	fill(t, s.writer, "new", 500)
	s.converge(0)
	if got := float64(s.wan.Load()-before) / 500_000; got > 2.5 {
		t.Errorf("the changes crossed the WAN %.1f times, want 2", got)
	}

	// The listing is the snapshot with the changes since.
	for i := 0; i < 2500; i += 97 {
		must(t, s.writer.Delete(t.Context(), fmt.Sprintf("%sold/%05d", kvstore.Prefix, i)))
		put(t, s.writer, fmt.Sprintf("%sold/%05d", kvstore.Prefix, i+1), []byte("changed"))
	}
	put(t, s.writer, kvstore.Prefix+"zzz", []byte("last"))
	put(t, s.writer, kvstore.PrivatePrefix+"unseen", []byte("raises the revision"))
	s.converge(0)
	before = s.wan.Load()
	for i := 2; i < len(s.nodes); i++ {
		s.nodes[i].stop()
		s.start(i)
	}
	s.converge(0)
	if got := s.wan.Load() - before; got > size/10 {
		t.Errorf("restarting 8 nodes read %d bytes across the WAN, of a listing of %d", got, size)
	}

	// A second, narrower watch shares the same upstream.
	narrow := startMirror(t, s.nodes[9].Shared, kvstore.Prefix+"zzz")
	testenv.Eventually(t, "the narrow watch lists", func() bool {
		return narrow.has(map[string]string{kvstore.Prefix + "zzz": "last"})
	})
	put(t, s.writer, kvstore.Prefix+"zzz", []byte("later"))
	testenv.Eventually(t, "the narrow watch follows", func() bool {
		return narrow.has(map[string]string{kvstore.Prefix + "zzz": "later"})
	})
	s.awaitWatchers(2)
}

func TestSharedWatchSurvivesItsProxies(t *testing.T) {
	t.Parallel()
	s := startSite(t, 7, func(s *site) { fill(t, s.writer, "old", 10) })
	s.converge(0)
	s.awaitVia(6, "node0", "node1")

	s.nodes[0].stop()
	fill(t, s.writer, "killed", 10)
	s.converge(1)
	s.awaitVia(6, "node1", "node2")

	s.nodes[1].hung.Store(true)
	fill(t, s.writer, "hung", 10)
	s.converge(1)
	s.awaitVia(6, "node2", "node3")

	s.nodes[2].stop()
	fill(t, s.writer, "alone", 10)
	s.converge(3)
	s.awaitVia(6)

	s.start(0)
	s.awaitVia(6, "node0", "node3")
	fill(t, s.writer, "back", 10)
	s.converge(3)
	s.wantListings(3, 1)
}

func TestSharedWatchIgnoresOneProxysForgery(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"listing", "change"} {
		t.Run(when, func(t *testing.T) {
			t.Parallel()
			s := startSite(t, 5, func(s *site) {
				if when == "listing" {
					put(t, s.writer, kvstore.Prefix+"key", []byte("honest"))
				}
				s.nodes[0].forging.Store(true)
			})
			s.converge(0)
			put(t, s.writer, kvstore.Prefix+"key", []byte("honest"))
			s.converge(0)
			s.awaitVia(4, "node2", "node3")
			for _, n := range s.nodes {
				if _, forged := n.record(); forged {
					t.Errorf("%s accepted the forged value", n.proxy.Node)
				}
			}
			if got := s.nodes[4].Status().Findings; len(got) != 1 ||
				!strings.Contains(got[0], "node0 and node1 forwarded different data") {
				t.Errorf("findings: %q", got)
			}
		})
	}
}

func TestSharedWatchThroughAnOutage(t *testing.T) {
	testenv.Release(t, testenv.Store)
	t.Parallel()
	s := startSite(t, 8, func(s *site) { fill(t, s.writer, "old", 10) })
	s.converge(0)
	s.awaitVia(7, "node0", "node1")

	s.etcd.kill()
	for _, n := range s.nodes {
		testenv.Eventually(t, n.proxy.Node+" reports the cause", func() bool {
			status := n.Status()
			return !status.Connected && strings.Contains(status.LastError, "refused")
		})
	}
	s.etcd.start(t)
	put(t, s.writer, kvstore.Prefix+"restarted", nil)
	s.converge(0)
	s.wantListings(0, 1)
	if got := s.etcd.metric(t, watchersMetric); got > kvstore.MaxProxies {
		t.Errorf("etcd has %d watchers after its restart, want at most %d", got, kvstore.MaxProxies)
	}

	s.etcd.kill()
	s.etcd.wipe(t)
	s.etcd.start(t)
	put(t, s.writer, kvstore.Prefix+"wiped", nil)
	s.converge(0)
	s.awaitWatchers(2)
}

func TestSharedWatchOfARestoredEtcd(t *testing.T) {
	t.Parallel()
	backup := t.TempDir()
	s := startSite(t, 4, func(s *site) {
		fill(t, s.writer, "old", 10)
		s.etcd.kill()
		must(t, os.CopyFS(backup, os.DirFS(s.etcd.config.DataDir)))
		s.etcd.start(t)
	})
	for i := range 20 {
		put(t, s.writer, fmt.Sprint(kvstore.Prefix, "lost/", i), nil)
	}
	s.converge(0)
	s.etcd.kill()
	s.etcd.wipe(t)
	must(t, os.CopyFS(s.etcd.config.DataDir, os.DirFS(backup)))
	s.etcd.start(t)
	put(t, s.writer, kvstore.Prefix+"restored", nil)
	s.converge(0)
	s.awaitVia(3, "node0", "node1")
}

func TestSharedWatchWhenOnlyTheProxiesAreCutOff(t *testing.T) {
	t.Parallel()
	s := startSite(t, kvstore.MaxProxies+1, func(s *site) {
		put(t, s.writer, kvstore.Prefix+"key", nil)
		for _, n := range s.nodes[:kvstore.MaxProxies] {
			n.cutOff.Store(true)
		}
	})
	s.converge(kvstore.MaxProxies)
}

// A node that stops reading must not make a proxy retain the peer's events.
func TestSharedWatchDropsASlowNode(t *testing.T) {
	testenv.Default(t) // It transfers megabytes, which is slow in the unit tests' race run.
	t.Parallel()
	s := startSite(t, 3, nil)
	s.converge(0)
	s.awaitVia(2, "node0", "node1")
	slow := s.nodes[2]
	slow.lock.Lock()
	for i := range 3 * historyBytes >> 20 {
		put(t, s.writer, kvstore.Prefix+"large", bytes.Repeat([]byte{byte(i)}, 1<<20))
	}
	proxy := s.nodes[0].Shared
	testenv.Eventually(t, "the proxy has dropped the stream", func() bool {
		proxy.state.Lock()
		defer proxy.state.Unlock()
		h := proxy.history
		h.mu.Lock()
		defer h.mu.Unlock()
		return len(h.clients) == 0 && h.bytes < 2*historyBytes
	})
	slow.lock.Unlock()
	s.converge(0)
}

func TestSharedListingKeepsTheQuota(t *testing.T) {
	testenv.Default(t)
	testenv.WithoutRace(t, "listing 2,500 uncompacted keys through the proxies times out")
	t.Parallel()
	s := startSite(t, 3, func(s *site) {
		fill(t, s.writer, "many", 2500)
		s.etcd.client.Quota = quota.Quota{Entries: 100}
	})
	testenv.Eventually(t, "the excess is counted", func() bool { return s.nodes[2].Status().Excess == 2400 })
	s.awaitVia(2, "node0", "node1")
}
