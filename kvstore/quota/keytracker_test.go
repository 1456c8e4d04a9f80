package quota

import (
	"fmt"
	"strings"
	"testing"

	"causeway/kvstore"
)

func TestSeen(t *testing.T) {
	entry := func(key, value string, rev int64) kvstore.Entry {
		return kvstore.Entry{Key: key, Value: []byte(value), Revision: rev}
	}
	before := []kvstore.Entry{entry("a", "1", 5), entry("b", "1", 6), entry("c", "1", 7)}
	for name, c := range map[string]struct {
		now       []kvstore.Entry
		sameStore bool
		want      string
	}{
		"nothing changed":             {before, true, ""},
		"one gone, one new":           {[]kvstore.Entry{entry("a", "1", 5), entry("c", "1", 7), entry("d", "2", 9)}, true, "delete b, put d=2"},
		"written with the same value": {[]kvstore.Entry{entry("a", "1", 9), entry("b", "1", 6), entry("c", "1", 7)}, true, "put a=1"},
		"another store, same values":  {[]kvstore.Entry{entry("a", "1", 2), entry("b", "1", 3), entry("c", "1", 4)}, false, ""},
		"another store, older value":  {[]kvstore.Entry{entry("a", "0", 2), entry("b", "1", 3)}, false, "delete c, put a=0"},
		"same revision, other value":  {[]kvstore.Entry{entry("a", "x", 5), entry("b", "1", 6), entry("c", "1", 7)}, false, "put a=x"},
		"empty":                       {nil, true, "delete a, delete b, delete c"},
	} {
		s := NewTracker(Quota{})
		s.Replace(before, 8, true)
		if got := describe(kvstore.Batch{Events: s.Replace(c.now, 10, c.sameStore)}); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
		if again := s.Replace(c.now, 10, true); len(again) > 0 {
			t.Errorf("%s: the same listing again yields %v", name, again)
		}
	}
}

func TestSeenDropsRepeatedEvents(t *testing.T) {
	s := NewTracker(Quota{})
	put := kvstore.Event{Kind: kvstore.EventPut, Key: "a", Revision: 5}
	del := kvstore.Event{Kind: kvstore.EventDelete, Key: "a", Revision: 6}
	for i, c := range []struct {
		ev   kvstore.Event
		want bool
	}{{put, true}, {put, false}, {del, true}, {del, false}, {kvstore.Event{Kind: kvstore.EventDelete, Key: "never", Revision: 7}, false}} {
		if _, got := s.Apply(c.ev, true); got != c.want {
			t.Errorf("event %d: needed %t, want %t", i, got, c.want)
		}
	}
}

func describe(b kvstore.Batch) string {
	var parts []string
	for _, ev := range b.Events {
		if ev.Kind == kvstore.EventDelete {
			parts = append(parts, "delete "+ev.Key)
		} else {
			parts = append(parts, fmt.Sprintf("put %s=%s", ev.Key, ev.Value))
		}
	}
	text := strings.Join(parts, ", ")
	if b.Listed {
		return "listed: " + text
	}
	return text
}
