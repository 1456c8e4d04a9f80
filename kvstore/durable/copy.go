package durable

import (
	"bytes"
	"maps"
	"slices"
)

// maxTombstones bounds the deletions that a copy remembers one by one.
const maxTombstones = 1024

// Entry is the last decision about one key.
type Entry struct {
	Value []byte `json:"value,omitempty"`
	// Version is the time of the decision in Unix microseconds, or more.
	Version int64 `json:"version"`
	// Deleted makes the entry a tombstone.
	Deleted bool `json:"deleted,omitempty"`
	// Withheld means that the key exists, but its value is a secret that this copy lacks.
	Withheld bool `json:"withheld,omitempty"`
}

// Copy is one holder's knowledge of a set. It is never modified, and does no I/O.
type Copy struct {
	Entries map[string]Entry `json:"entries,omitempty"`
	// Floor is the version up to which the copy is complete without tombstones: an entry
	// of that age that it lacks has been deleted.
	Floor int64 `json:"floor,omitempty"`
}

// Version returns that of the newest decision, or 0 if there has never been one.
func (c Copy) Version() int64 {
	version := c.Floor
	for _, e := range c.Entries {
		version = max(version, e.Version)
	}
	return version
}

// Values returns the values of the keys that exist, except withheld ones.
func (c Copy) Values() map[string][]byte {
	values := make(map[string][]byte, len(c.Entries))
	for key, e := range c.Entries {
		if !e.Deleted && !e.Withheld {
			values[key] = e.Value
		}
	}
	return values
}

// has reports whether the copy has some values, where nil means none.
func (c Copy) has(values map[string][]byte) bool {
	for key, value := range values {
		e, known := c.Entries[key]
		if exists := known && !e.Deleted; exists != (value != nil) || !bytes.Equal(e.Value, value) {
			return false
		}
	}
	return true
}

// Withheld returns the sorted keys whose values the copy lacks.
func (c Copy) Withheld() (keys []string) {
	for key, e := range c.Entries {
		if e.Withheld {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// Withhold returns the copy without the values that are secret.
func (c Copy) Withhold(secret func(key string, value []byte) bool) Copy {
	out := Copy{Entries: maps.Clone(c.Entries), Floor: c.Floor}
	for key, e := range c.Entries {
		if !e.Deleted && secret(key, e.Value) {
			out.Entries[key] = Entry{Version: e.Version, Withheld: true}
		}
	}
	return out
}

// Merge returns the newer entry of each key. At equal versions other wins, unless only c
// has the value. Pass etcd's copy as other, so that all holders come to agree.
func (c Copy) Merge(other Copy) Copy {
	out := Copy{Entries: make(map[string]Entry, len(other.Entries)), Floor: max(c.Floor, other.Floor)}
	for key, theirs := range other.Entries {
		if _, known := c.Entries[key]; known || theirs.Version > c.Floor {
			out.Entries[key] = theirs
		}
	}

	for key, mine := range c.Entries {
		theirs, known := other.Entries[key]
		switch {
		case !known && mine.Version <= other.Floor:
		case !known, mine.Version > theirs.Version, mine.Version == theirs.Version && theirs.Withheld:
			out.Entries[key] = mine
		}
	}

	out.pruneTombstones()
	return out
}

// pruneTombstones replaces the oldest tombstones by a higher floor.
func (c *Copy) pruneTombstones() {
	var versions []int64
	for _, e := range c.Entries {
		if e.Deleted {
			versions = append(versions, e.Version)
		}
	}
	if excess := len(versions) - maxTombstones; excess > 0 {
		slices.Sort(versions)
		c.Floor = max(c.Floor, versions[excess-1])
	}

	maps.DeleteFunc(c.Entries, func(_ string, e Entry) bool { return e.Deleted && e.Version <= c.Floor })
}
