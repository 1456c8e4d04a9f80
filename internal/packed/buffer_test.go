package packed

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
)

type bufferTag uint64

func (t bufferTag) Revision() uint64 { return uint64(t) }

func checkSnapshot(t *testing.T, tree Tree[bufferTag], want map[string]bufferTag) {
	t.Helper()
	var keys []string
	lookup := NewCursor[bufferTag]()
	defer lookup.Close()
	for c := range tree.From(nil) {
		key := string(c.Key())
		if c.Tag != want[key] || string(c.Fields[1]) != fmt.Sprint(c.Tag) || !tree.Get(lookup, c.Key()) {
			t.Fatalf("%s is %q with tag %d, want %d and a successful lookup", key, c.Fields[1], c.Tag, want[key])
		}
		keys = append(keys, key)
	}
	if !slices.Equal(keys, slices.Sorted(maps.Keys(want))) || tree.Len() != len(want) {
		t.Fatalf("the tree yields %d keys and reports %d, want %d in order", len(keys), tree.Len(), len(want))
	}
	since := tree.Newest() * 9 / 10
	recent := 0
	for _, tag := range want {
		if tag.Revision() > since {
			recent++
		}
	}
	if got := len(tree.Since(since).places); got != recent {
		t.Fatalf("%d records since revision %d, want %d", got, since, recent)
	}
}

func TestBufferMatchesMap(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var b Buffer[bufferTag]
	var revision bufferTag
	want := map[string]bufferTag{}
	for round := range 40 {
		before := b.Tree()
		wantBefore := maps.Clone(want)
		n := random.IntN(20_000)
		ascending := round%3 == 0
		for range []int{1, 2, 40, 500, maxBuffered + 100}[round%5] {
			n++
			if !ascending {
				n = random.IntN(20_000)
			}
			key := fmt.Sprintf("key-%05d", n)
			c := NewCursor[bufferTag]()
			found := b.Get(c, []byte(key))
			if old, ok := want[key]; found != ok || (ok && (c.Tag != old || string(c.Fields[1]) != fmt.Sprint(old))) {
				t.Fatalf("round %d: Get(%s) = %v with tag %d, want %d", round, key, found, c.Tag, old)
			}
			c.Close()
			if round%7 == 6 && random.IntN(4) == 0 {
				b.Delete([]byte(key))
				delete(want, key)
				continue
			}
			revision++
			b.Put([][]byte{[]byte(key), fmt.Append(nil, revision)}, revision)
			want[key] = revision
		}
		var readers sync.WaitGroup
		readers.Go(func() { b.Tree() })
		checkSnapshot(t, b.Tree(), want)
		readers.Wait()
		checkSnapshot(t, before, wantBefore)
	}
}

func TestBufferAllocatesPerPage(t *testing.T) {
	records := make([][][]byte, 20_000)
	for i := range records {
		records[i] = [][]byte{fmt.Appendf(nil, "key-%05d", i)}
	}
	allocations := testing.AllocsPerRun(1, func() {
		var b Buffer[NoTag]
		for _, record := range records {
			b.Put(record, NoTag{})
		}
		b.Tree()
	})
	if limit := len(records) / 4; int(allocations) > limit {
		t.Errorf("%v allocations, want at most %d", allocations, limit)
	}
}

func TestTreeForMergesOnlyIfNeeded(t *testing.T) {
	var b Buffer[NoTag]
	b.Put([][]byte{[]byte("a/1")}, NoTag{})
	if b.TreeFor([]byte("b/")).Len() != 0 {
		t.Error("a scan of other keys merged the batch")
	}
	if b.TreeFor([]byte("a/")).Len() != 1 {
		t.Error("a buffered record is missing")
	}
}
