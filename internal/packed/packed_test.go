package packed

import (
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
)

type revision uint64

func (r revision) Revision() uint64 { return uint64(r) }

type record struct {
	value    string
	revision revision
}

func describe(c *Cursor[revision]) string {
	return fmt.Sprintf("%s=%s,%s@%d", c.Fields[0], c.Fields[1], c.Fields[2], c.Tag)
}

func list(cursors iter.Seq[*Cursor[revision]]) (all []string) {
	for c := range cursors {
		all = append(all, describe(c))
	}
	return all
}

// TestTreeMatchesMap grows and shrinks a tree at random, and compares it and an
// older version of it with a map.
func TestTreeMatchesMap(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	text := func(n int) string {
		b := make([]byte, random.IntN(n))
		for i := range b {
			b[i] = "ab/"[random.IntN(3)]
		}
		return string(b)
	}
	var tree, oldTree Tree[revision]
	model := map[string]record{}
	oldModel := map[string]record{}
	now := revision(0)
	for round := range 12 {
		keys := slices.Collect(maps.Keys(model))
		if round%4 != 3 {
			keys = keys[:len(keys)/3]
			for range 1500 {
				now++
				key := text(12)
				value := text(200)
				tree = tree.Put([][]byte{[]byte(key), []byte(value), []byte("same")}, now)
				model[key] = record{value, now}
			}
		} else if round > 3 {
			keys = keys[:len(keys)*9/10]
		}
		for _, key := range append(keys, "missing") {
			tree = tree.Delete([]byte(key))
			delete(model, key)
		}
		compare(t, tree, model, text(4), now-100)
		compare(t, oldTree, oldModel, text(4), 0)
		if round%3 == 1 {
			var b Builder[revision]
			for c := range tree.From(nil) {
				if !b.Add(c.Fields, c.Tag) || b.Add(c.Fields, c.Tag) {
					t.Fatalf("the builder must accept %q exactly once", c.Key())
				}
			}
			tree = b.Tree()
			compare(t, tree, model, text(4), now-100)
		}
		oldTree = tree
		oldModel = maps.Clone(model)
	}
}

func compare(t *testing.T, tree Tree[revision], model map[string]record, prefix string, since revision) {
	t.Helper()
	keys := slices.Sorted(maps.Keys(model))
	check := func(what string, got []string, match func(key string) bool) {
		t.Helper()
		var want []string
		for _, key := range keys {
			if match(key) {
				want = append(want, fmt.Sprintf("%s=%s,same@%d", key, model[key].value, model[key].revision))
			}
		}
		if !slices.Equal(got, want) {
			t.Fatalf("%s differs from the map: %d records, want %d", what, len(got), len(want))
		}
	}
	if tree.Len() != len(model) {
		t.Fatalf("Len = %d, want %d", tree.Len(), len(model))
	}
	check("From", list(tree.From([]byte(prefix))), func(key string) bool { return key >= prefix })
	check("Prefix", list(tree.Prefix([]byte(prefix))), func(key string) bool { return strings.HasPrefix(key, prefix) })
	check("Where", list(tree.Where(func(r revision) bool { return r%7 == 0 })), func(key string) bool { return model[key].revision%7 == 0 })

	slices.SortFunc(keys, func(a, b string) int { return int(model[a].revision) - int(model[b].revision) })
	c := NewCursor[revision]()
	defer c.Close()
	var got []string
	for _, key := range keys {
		if tree.Get(c, []byte(key+"x")) {
			t.Fatalf("Get found the missing key %q", key+"x")
		}
		if tree.Get(c, []byte(key)) {
			got = append(got, describe(c))
		}
	}
	check("Get", got, func(string) bool { return true })
	got = nil
	recent := tree.Since(uint64(since))
	for _, ok := recent.Peek(); ok; _, ok = recent.Peek() {
		got = append(got, describe(recent.Pop(c)))
	}
	check("Since", got, func(key string) bool { return model[key].revision > since })
}

func TestCodecRoundTrip(t *testing.T) {
	type Port struct {
		Name   string
		Number uint16
	}
	type labels map[string]string
	type object struct {
		Port
		Signed  int
		Flag    bool
		Address netip.Addr
		Prefix  netip.Prefix
		Ports   []Port
		IPs     []netip.Addr
		Hints   *struct{ Zones []string }
		Labels  labels
	}
	codec, err := NewCodec[object]()
	if err != nil {
		t.Fatal(err)
	}
	objects := []object{
		{
			Port{"http", 65535}, -3, true, netip.MustParseAddr("::ffff:10.0.0.1"), netip.MustParsePrefix("fd00::/64"),
			[]Port{{strings.Repeat("x", 300), 1}, {}}, []netip.Addr{{}, netip.MustParseAddr("10.0.0.1")}, &struct{ Zones []string }{[]string{"a", ""}},
			labels{"app": "shop", "empty": ""},
		},
		{},
		{Ports: []Port{}, Labels: labels{}, Prefix: netip.MustParsePrefix("0.0.0.0/0"), Hints: &struct{ Zones []string }{}},
		{Ports: []Port{{"dns", 53}}, Hints: &struct{ Zones []string }{[]string{"b"}}},
	}
	var tree Tree[NoTag]
	for i := range objects {
		tree = tree.Put(codec.Encode(fmt.Sprint(i), &objects[i]), NoTag{})
	}
	var got []object
	var last object
	for c := range tree.From(nil) {
		codec.Decode(&last, c.Fields, c.Changed)
		c.Changed = 0
		got = append(got, last)
	}
	if !reflect.DeepEqual(got, objects) {
		t.Errorf("decoded %+v, want %+v", got, objects)
	}
}

func TestCodecRejectsWhatItWouldLose(t *testing.T) {
	if _, err := NewCodec[struct{ Labels []map[string]int }](); err == nil || !strings.Contains(err.Error(), "field Labels") {
		t.Errorf("a map: %v", err)
	}
	if _, err := NewCodec[struct{ Text strings.Builder }](); err == nil || !strings.Contains(err.Error(), "not exported") {
		t.Errorf("unexported fields: %v", err)
	}
}
