package etcd

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/internal/dev/testenv"
	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

const hiddenWordKey = kvstore.PrivatePrefix + "hidden-word"

// WordFilter hides the entries whose value contains the word at hiddenWordKey. A prefix
// may follow the word, after a space.
type WordFilter struct{}

func (WordFilter) Inputs(string) []string { return []string{hiddenWordKey} }

func (WordFilter) Compile(_ string, inputs [][]byte) Selection {
	word, within, _ := bytes.Cut(inputs[0], []byte(" "))
	if len(word) == 0 {
		return Selection{Provisional: true}
	}
	return Selection{ID: string(inputs[0]), Within: string(within), Admit: func(_ string, value []byte) ([]byte, bool) {
		return value, !bytes.Contains(value, word)
	}}
}

// restartFiltered restarts a server with or without WordFilter.
func (p *process) restartFiltered(t *testing.T, filtered bool) {
	p.kill()
	p.config.Filtered = filtered
	p.start(t)
}

// startFiltered returns a server that hides "secret" from peer-west, and an
// agent's Store.
func startFiltered(t *testing.T) (*process, *Access, kvstore.Store) {
	p := startProcess(t)
	p.restartFiltered(t, true)
	a := p.access(t)
	must(t, a.Prepare(t.Context(), "agent"))
	must(t, a.GrantRead(t.Context(), "peer-west", FilteredPrefix))
	agent := p.dialAs(t, "agent")
	put(t, agent, hiddenWordKey, []byte("secret"))
	return p, a, agent
}

func shortKey(pair *mvccpb.KeyValue) string {
	return strings.TrimPrefix(string(pair.GetKey()), kvstore.Prefix)
}

func TestFilteredRanges(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p, _, agent := startFiltered(t)
	// More hidden keys in a row than one read returns.
	var ops []kvstore.Op
	for i := range protocol.ListPage + 50 {
		ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: fmt.Sprintf("%sb/%04d", kvstore.Prefix, i), Value: []byte("secret")})
		if len(ops) == 50 {
			must(t, agent.Txn(ctx, nil, ops))
			ops = nil
		}
	}
	for key, value := range map[string]string{"a": "2", "c": "1", "d": "secret"} {
		put(t, agent, kvstore.Prefix+key, []byte(value))
	}
	peer := p.rawAs(t, "peer-west")
	all := clientv3.WithPrefix()
	for _, c := range []struct {
		key     string
		options []clientv3.OpOption
		want    string
	}{
		{"", []clientv3.OpOption{all}, "a=2 c=1 count 2"},
		{"", []clientv3.OpOption{all, clientv3.WithSerializable()}, "a=2 c=1 count 2"},
		{"", []clientv3.OpOption{all, clientv3.WithLimit(1)}, "a=2 count 2 more"},
		{"", []clientv3.OpOption{all, clientv3.WithLimit(2)}, "a=2 c=1 count 2"},
		{"", []clientv3.OpOption{all, clientv3.WithKeysOnly()}, "a= c= count 2"},
		{"", []clientv3.OpOption{all, clientv3.WithCountOnly()}, "count 2"},
		{"", append(clientv3.WithLastKey(), all), "c=1 count 2 more"},
		{"", []clientv3.OpOption{all, clientv3.WithSort(clientv3.SortByValue, clientv3.SortAscend)}, "c=1 a=2 count 2"},
		{"", []clientv3.OpOption{all, clientv3.WithMaxModRev(1)}, "count 2"},
		{"b/", []clientv3.OpOption{all, clientv3.WithLimit(1)}, "count 0"},
		{"d", nil, "count 0"},
		{"d", []clientv3.OpOption{clientv3.WithCountOnly()}, "count 0"},
		{"a", nil, "a=2 count 1"},
	} {
		resp, err := peer.Get(ctx, kvstore.Prefix+c.key, c.options...)
		must(t, err)
		got := ""
		for _, kv := range resp.Kvs {
			got += fmt.Sprintf("%s=%s ", shortKey(kv), kv.Value)
		}
		got += fmt.Sprint("count ", resp.Count)
		if resp.More {
			got += " more"
		}
		if got != c.want {
			t.Errorf("get %q: got %q, want %q", c.key, got, c.want)
		}
	}
	for what, err := range map[string]error{
		"a private key":       second(peer.Get(ctx, hiddenWordKey)),
		"all keys":            second(peer.Get(ctx, "", all)),
		"all keys from a key": second(peer.Get(ctx, kvstore.Prefix, clientv3.WithFromKey())),
		"in a transaction":    second(peer.Txn(ctx).Then(clientv3.OpGet(kvstore.Prefix + "d")).Commit()),
		"a private key's changes": func() error {
			resp := testenv.Receive(t, "a response", peer.Watch(ctx, hiddenWordKey, clientv3.WithRev(1)))
			return resp.Err()
		}(),
	} {
		if err == nil || !strings.Contains(err.Error(), "permission denied") {
			t.Errorf("the peer reads %s: %v", what, err)
		}
	}

	before := get(t, agent, kvstore.Prefix+"a").Revision
	put(t, agent, hiddenWordKey, []byte("2"))
	if _, err := peer.Get(ctx, kvstore.Prefix+"a", clientv3.WithRev(before)); !errors.Is(err, rpctypes.ErrCompacted) {
		t.Errorf("a revision from before the change of scope: %v", err)
	}
}

func TestFilterWithinAPrefix(t *testing.T) {
	t.Parallel()
	p, _, agent := startFiltered(t)
	put(t, agent, hiddenWordKey, []byte("secret "+kvstore.Prefix+"b/"))
	peer := p.rawAs(t, "peer-west")
	changes := peer.Watch(t.Context(), kvstore.Prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	testenv.Receive(t, "the watch", changes)

	keys := []string{"a", "b/1", "b/2", "b/3", "c", "d"}
	visible := []string{"a", "b/2", "c", "d"}
	for _, key := range keys {
		value := "secret"
		if key == "b/2" {
			value = "open"
		}
		put(t, agent, kvstore.Prefix+key, []byte(value))
	}

	for _, from := range keys {
		for _, end := range []string{"b/2", "b/3", "c", "e"} {
			inRange := slices.DeleteFunc(slices.Clone(visible), func(key string) bool { return key < from || key >= end })
			for limit := 1; limit <= 5; limit++ {
				resp, err := peer.Get(t.Context(), kvstore.Prefix+from, clientv3.WithRange(kvstore.Prefix+end), clientv3.WithLimit(int64(limit)))
				must(t, err)
				var got []string
				for _, pair := range resp.Kvs {
					got = append(got, shortKey(pair))
				}
				want := inRange[:min(limit, len(inRange))]
				if !slices.Equal(got, want) || resp.Count != int64(len(inRange)) || resp.More != (len(inRange) > limit) {
					t.Errorf("%d from %s to %s: got %q, count %d, more %t", limit, from, end, got, resp.Count, resp.More)
				}
			}
		}
	}

	resp, err := peer.Get(t.Context(), kvstore.Prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil || resp.Count != int64(len(visible)) || resp.More || len(resp.Kvs) > 0 {
		t.Errorf("counting: %v, %v", resp, err)
	}

	must(t, agent.Delete(t.Context(), kvstore.Prefix+"b/1"))
	must(t, agent.Delete(t.Context(), kvstore.Prefix+"a"))
	var seen []string
	for len(seen) <= len(visible) {
		for _, ev := range testenv.Receive(t, "an event", changes).Events {
			seen = append(seen, shortKey(ev.Kv))
		}
	}
	if want := append(visible, "a"); !slices.Equal(seen, want) {
		t.Errorf("the watch has the events %q, want %q", seen, want)
	}
}

func TestFilterIsClosedBeforeAuthentication(t *testing.T) {
	t.Parallel()
	p := startProcess(t)
	p.restartFiltered(t, true)
	put(t, p.dialAs(t, "agent"), kvstore.Prefix+"a", []byte("secret"))
	peer := pb.NewKVClient(p.rawAs(t, "peer-west").ActiveConnection())
	resp, err := peer.Range(t.Context(), &pb.RangeRequest{Key: []byte(kvstore.Prefix + "a")})
	if err == nil || !strings.Contains(err.Error(), "scope is not known") {
		t.Errorf("a peer of the previous etcd reads %v, %v", resp, err)
	}
}

func TestFilteredWatch(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p, _, agent := startFiltered(t)
	start := get(t, agent, hiddenWordKey).Revision + 1
	for _, write := range []string{
		"a=1", "hidden=secret", "hidden=secret2", "hidden=", "a=secret", "a=secret2", "a=2", "a=3", "a=", "end=1",
	} {
		if key, value, _ := strings.Cut(write, "="); value == "" {
			must(t, agent.Delete(ctx, kvstore.Prefix+key))
		} else {
			must(t, agent.Put(ctx, kvstore.Prefix+key, []byte(value)))
		}
	}
	changes := p.rawAs(t, "peer-west").Watch(ctx, kvstore.Prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(),
		clientv3.WithRev(start))
	got := ""
	for !strings.Contains(got, "end") {
		resp := testenv.Receive(t, "events", changes)
		must(t, resp.Err())
		for _, ev := range resp.Events {
			got += fmt.Sprintf("%s %s=%s was %s; ", ev.Type, shortKey(ev.Kv), ev.Kv.Value, ev.PrevKv.GetValue())
		}
	}
	const want = "PUT a=1 was ; DELETE a= was 1; PUT a=2 was ; PUT a=2 was ; PUT a=3 was 2; DELETE a= was 3; " +
		"PUT end=1 was ; "
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	put(t, agent, hiddenWordKey, []byte("other"))
	if resp := testenv.Receive(t, "the end of the watch", changes); !errors.Is(resp.Err(), rpctypes.ErrCompacted) {
		t.Errorf("after a change of scope: %v, %v", resp.Events, resp.Err())
	}
}

// The first two nodes forward the etcd to the others, which compare their streams.
func TestChangeOfSelectionReachesAllNodes(t *testing.T) {
	t.Parallel()
	s := startSite(t, 4, func(s *site) {
		s.etcd.restartFiltered(t, true)
		a := s.etcd.access(t) // Without authentication, a user without a scope reads nothing.
		must(t, a.Prepare(t.Context(), "agent"))
		must(t, a.GrantRead(t.Context(), "peer-west", kvstore.Prefix))
		s.writer, s.etcd.client = s.etcd.dialAs(t, "agent"), s.etcd.as(t, "peer-west")
		put(t, s.writer, hiddenWordKey, []byte("red"))
		put(t, s.writer, kvstore.Prefix+"a", []byte("red"))
		put(t, s.writer, kvstore.Prefix+"b", []byte("blue"))
	})
	see := func(want map[string]string) {
		t.Helper()
		for i, n := range s.nodes {
			testenv.Eventually(t, fmt.Sprintf("node%d has %v", i, want), func() bool { return n.has(want) })
		}
	}
	see(map[string]string{kvstore.Prefix + "b": "blue"})
	put(t, s.writer, hiddenWordKey, []byte("blue"))
	see(map[string]string{kvstore.Prefix + "a": "red"})
	put(t, s.writer, kvstore.Prefix+"a", []byte("blue"))
	put(t, s.writer, kvstore.Prefix+"b", []byte("green"))
	see(map[string]string{kvstore.Prefix + "b": "green"})
	must(t, s.writer.Delete(t.Context(), hiddenWordKey))
	see(map[string]string{kvstore.Prefix + "a": "blue", kvstore.Prefix + "b": "green"})
}

func TestServerWithoutFilterDeniesAFilteredUser(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p, a, agent := startFiltered(t)
	put(t, agent, kvstore.Prefix+"a", []byte("secret"))
	must(t, a.CheckFilter(ctx))

	must(t, agent.Delete(ctx, hiddenWordKey))
	short := p.dial(t, func(c *Config) { *c = p.as(t, "peer-west"); c.RequestTimeout = defaultRequestTimeout / 5 })
	if entries, err := short.List(ctx, kvstore.Prefix); err == nil {
		t.Errorf("a user whose scope is unknown lists %v", entries)
	}

	p.restartFiltered(t, false)
	if err := p.access(t).CheckFilter(ctx); !errors.Is(err, ErrNoFilter) {
		t.Errorf("CheckFilter: %v", err)
	}
	if entries, err := p.dialAs(t, "peer-west").List(ctx, kvstore.Prefix); !errors.Is(err, kvstore.ErrDenied) {
		t.Errorf("without the filter, the peer lists %v, %v", entries, err)
	}
}
