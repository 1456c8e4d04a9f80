package durable

import (
	"fmt"
	"reflect"
	"testing"

	"pgregory.net/rapid"
)

// Whichever decisions each holder has seen, and in whatever order they meet, the result has
// the last decision about each key that any of them has.
func TestMergeKeepsTheNewestDecision(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		holders := make([]Copy, 3)
		want := map[string][]byte{}
		for i := range rapid.IntRange(0, 12).Draw(t, "decisions") {
			key := rapid.SampledFrom([]string{"a", "b"}).Draw(t, "key")
			e := Entry{Version: int64(i + 1)}
			e.Deleted = rapid.Bool().Draw(t, "deleted")
			delete(want, key)
			if !e.Deleted {
				e.Value = fmt.Append(nil, i)
				want[key] = e.Value
			}

			for _, h := range rapid.SliceOfN(rapid.IntRange(0, 2), 1, 3).Draw(t, "holders") {
				holders[h] = holders[h].Merge(Copy{Entries: map[string]Entry{key: e}})
			}
		}

		var all Copy
		for _, c := range rapid.Permutation(holders).Draw(t, "order") {
			all = all.Merge(c)
		}
		if got := all.Values(); !reflect.DeepEqual(got, want) {
			t.Fatalf("got %q, want %q", got, want)
		}
	})
}

func TestPrunedTombstonesStillDelete(t *testing.T) {
	stale := Copy{Entries: map[string]Entry{}}
	current := Copy{Entries: map[string]Entry{}}
	for i := range 3 * maxTombstones {
		stale.Entries[fmt.Sprint(i)] = Entry{Value: []byte("x"), Version: int64(1 + i)}
		current.Entries[fmt.Sprint(i)] = Entry{Deleted: true, Version: int64(10_000 + i)}
	}
	kept := Entry{Value: []byte("old"), Version: 1}
	stale.Entries["kept"] = kept
	current.Entries["kept"] = kept

	current = Copy{}.Merge(current)
	if len(current.Entries) != maxTombstones+1 {
		t.Errorf("the copy has %d entries", len(current.Entries))
	}
	for _, merged := range []Copy{stale.Merge(current), current.Merge(stale)} {
		if values := merged.Values(); len(values) != 1 || values["kept"] == nil {
			t.Errorf("%d keys exist", len(values))
		}
	}
}

func TestWithheldValueComesFromAnyCopyOfItsVersion(t *testing.T) {
	whole := Copy{Entries: map[string]Entry{"key": {Value: []byte("secret"), Version: 2}}}
	older := Copy{Entries: map[string]Entry{"key": {Value: []byte("older"), Version: 1}}}
	saved := whole.Withhold(func(string, []byte) bool { return true })

	if saved.Entries["key"].Value != nil || len(older.Merge(saved).Withheld()) != 1 {
		t.Errorf("saved %v, which with an older copy gives %v", saved, older.Merge(saved))
	}
	if !reflect.DeepEqual(saved.Merge(whole), whole) || !reflect.DeepEqual(whole.Merge(saved), whole) {
		t.Error("the value is not restored")
	}
}
