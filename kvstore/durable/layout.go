package durable

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"causeway/internal/upgrade"
	"causeway/kvstore"
	"causeway/kvstore/batch"
)

// Under a set's prefix, etcd has each value at its key, the key's stamp at mark/KEY, and
// the mark.
const (
	markName    = "mark"
	stampPrefix = markName + "/"
	// partialName replaces markName while a value is withheld.
	partialName = stampPrefix
)

// Layout says how a set is stored.
type Layout struct {
	Prefix string
	// Valid, if set, reports whether a key belongs to the set.
	Valid func(key string) bool
	// VersionOf, if set, returns the version that a value contains. The set then has no
	// stamps and no mark, and cannot delete.
	VersionOf func(value []byte) int64
	// Derive, if set, returns a write that goes with a key's value, or with nil for a deletion.
	Derive func(key string, value []byte) kvstore.Op
	// Summarize, if set, returns a write that goes with any change of the set.
	Summarize func(Copy) kvstore.Op
}

// IsMetadata reports whether an etcd key under the prefix is a stamp or the mark.
func (l Layout) IsMetadata(etcdKey string) bool {
	return etcdKey == l.Prefix+markName || strings.HasPrefix(etcdKey, l.Prefix+stampPrefix)
}

// mark tells an empty set from a lost one.
type mark struct {
	// Version is that of the newest decision.
	Version int64 `json:"version"`
	// Floor is nil if the mark is damaged or in an old format.
	Floor *int64 `json:"floor,omitempty"`
}

// stamp is an Entry without its value.
type stamp struct {
	Version int64 `json:"version"`
	// Digest shows whether the value has been replaced without its stamp.
	Digest   uint64 `json:"digest,omitempty,string"`
	Deleted  bool   `json:"deleted,omitempty"`
	Withheld bool   `json:"withheld,omitempty"`
}

func stampOf(e Entry) stamp {
	s := stamp{Version: e.Version, Deleted: e.Deleted, Withheld: e.Withheld}
	if !e.Deleted && !e.Withheld {
		s.Digest = xxhash.Sum64(e.Value)
	}
	return s
}

// slot is what etcd has of one key. A revision is 0 if that part is missing.
type slot struct {
	value                        []byte
	stamp                        stamp
	valueRevision, stampRevision int64
}

// stored mirrors the keys under a prefix.
type stored struct {
	Layout
	slots map[string]slot
	// A revision is 0 if that mark is missing.
	mark, partial                 mark
	markRevision, partialRevision int64
}

// exists reports whether etcd has the set, as opposed to none or a part of it.
func (s *stored) exists() bool { return s.markRevision != 0 || s.partialRevision != 0 }

func (l Layout) parse(entries []kvstore.Entry) *stored {
	s := &stored{Layout: l, slots: map[string]slot{}}
	for _, e := range entries {
		s.update(e.Key, e.Value, max(e.Revision, 1))
	}
	return s
}

// Parse returns the copy that entries from a backup make up. It ignores other keys.
func (l Layout) Parse(entries []kvstore.Entry) Copy {
	return l.parse(slices.DeleteFunc(slices.Clone(entries), func(e kvstore.Entry) bool {
		return !strings.HasPrefix(e.Key, l.Prefix)
	})).copy(Copy{})
}

// update applies a write, or with revision 0 a deletion. Damaged metadata has version 0.
func (s *stored) update(etcdKey string, value []byte, revision int64) {
	key := strings.TrimPrefix(etcdKey, s.Prefix)
	if key == markName {
		s.mark = mark{}
		_ = json.Unmarshal(value, &s.mark)
		s.markRevision = revision
		return
	}
	if key == partialName {
		s.partial = mark{}
		_ = json.Unmarshal(value, &s.partial)
		s.partialRevision = revision
		return
	}

	key, isStamp := strings.CutPrefix(key, stampPrefix)
	if s.Valid != nil && !s.Valid(key) {
		return
	}

	at := s.slots[key]
	if isStamp {
		at.stamp = stamp{}
		_ = json.Unmarshal(value, &at.stamp)
		at.stampRevision = revision
	} else {
		at.value = value
		at.valueRevision = revision
	}

	s.slots[key] = at
	if at.valueRevision == 0 && at.stampRevision == 0 {
		delete(s.slots, key)
	}
}

// upgraded returns the set in today's format. known is the reader's own copy.
func (s *stored) upgraded(known Copy) *stored {
	if s.markRevision == 0 || s.mark.Floor != nil {
		return s
	}

	keys := map[string][]byte{}
	keys[markName], _ = json.Marshal(s.mark) // Numbers always encode.
	for key, at := range s.slots {
		if at.valueRevision != 0 {
			keys[key] = at.value
		}
		if at.stampRevision != 0 {
			keys[stampPrefix+key], _ = json.Marshal(at.stamp)
		}
	}

	converted := s.parse(nil)
	for key, value := range upgrade.DurableSet(keys, after(known.Version())) {
		converted.update(s.Prefix+key, value, 1)
	}
	return converted
}

// copy returns etcd's copy. known is the reader's own.
func (s *stored) copy(known Copy) Copy {
	s = s.upgraded(known)
	c := Copy{Entries: make(map[string]Entry, len(s.slots))}
	switch {
	case s.mark.Floor != nil:
		c.Floor = *s.mark.Floor
	case s.partial.Floor != nil:
		c.Floor = *s.partial.Floor
	}

	// unstamped is the version of a value whose stamp is missing or damaged.
	unstamped := after(s.mark.Version)
	for key, at := range s.slots {
		e := Entry{Value: at.value, Version: at.stamp.Version, Deleted: at.valueRevision == 0}
		if e.Deleted && at.stamp.Withheld {
			e = Entry{Version: e.Version, Withheld: true}
		}

		if s.VersionOf != nil {
			e.Version = s.VersionOf(at.value)
		} else if e.Version <= 0 || stampOf(e) != at.stamp {
			e.Version = unstamped
		}
		c.Entries[key] = e
	}
	return c
}

// after returns the next version, unless that would overflow.
func after(version int64) int64 { return max(version, version+1, 1) }

// write is a part of a transaction.
type write struct {
	conditions []kvstore.Condition
	ops        []kvstore.Op
}

func (w *write) add(other write) {
	w.conditions = append(w.conditions, other.conditions...)
	w.ops = append(w.ops, other.ops...)
}

func (w *write) size() (bytes int) {
	for _, op := range w.ops {
		bytes += len(op.Key) + len(op.Value)
	}
	return bytes
}

// differences returns the writes for each key in which etcd differs from a copy.
func (s *stored) differences(want Copy) (all []write) {
	var keys []string
	for key, e := range want.Entries {
		if !s.hasValue(key, e) || !s.hasStamp(key, e) {
			keys = append(keys, key)
		}
	}
	for key := range s.slots {
		if _, wanted := want.Entries[key]; !wanted && s.VersionOf == nil {
			keys = append(keys, key)
		}
	}

	slices.Sort(keys)
	for _, key := range keys {
		all = append(all, s.writesOf(key, want)...)
	}
	return all
}

func (s *stored) hasValue(key string, e Entry) bool {
	at := s.slots[key]
	if e.Deleted || e.Withheld {
		return at.valueRevision == 0
	}
	return at.valueRevision != 0 && bytes.Equal(at.value, e.Value)
}

func (s *stored) hasStamp(key string, e Entry) bool {
	return s.VersionOf != nil || s.slots[key].stamp == stampOf(e)
}

// writesOf apply only if nobody has written the key meanwhile.
func (s *stored) writesOf(key string, want Copy) []write {
	e, wanted := want.Entries[key]
	if !wanted {
		e.Deleted = true
	}

	value := kvstore.Op{Kind: kvstore.OpDelete, Key: s.Prefix + key}
	if !e.Deleted && !e.Withheld {
		value.Kind = kvstore.OpPut
		value.Value = e.Value
	}
	unchanged := kvstore.Condition{Key: value.Key, Revision: s.slots[key].valueRevision}
	w := write{conditions: []kvstore.Condition{unchanged}}
	if !s.hasValue(key, e) {
		w.ops = append(w.ops, value)
	}

	if s.VersionOf == nil {
		stamped := kvstore.Op{Kind: kvstore.OpDelete, Key: s.Prefix + stampPrefix + key}
		if wanted {
			stamped.Kind = kvstore.OpPut
			stamped.Value, _ = json.Marshal(stampOf(e)) // Numbers always encode.
		}
		w.add(write{[]kvstore.Condition{{Key: stamped.Key, Revision: s.slots[key].stampRevision}}, []kvstore.Op{stamped}})
	}
	if s.Derive == nil || s.hasValue(key, e) {
		return []write{w}
	}

	// A large value does not fit in a transaction twice. It comes last, so that a retry has both.
	derived := s.Derive(key, value.Value)
	if w.size()+len(derived.Value) > batch.MaxBytes {
		return []write{{[]kvstore.Condition{unchanged}, []kvstore.Op{derived}}, w}
	}
	w.ops = append(w.ops, derived)
	return []write{w}
}

// hasMark reports whether the mark is that of a copy. A set that was never used needs none.
func (s *stored) hasMark(c Copy) bool {
	if s.VersionOf != nil || c.Version() == 0 {
		return true
	}

	m := s.mark
	other := s.partialRevision
	if len(c.Withheld()) > 0 {
		m = s.partial
		other = s.markRevision
	}
	return other == 0 && m.Floor != nil && *m.Floor == c.Floor && m.Version == c.Version()
}

// finish returns the write that declares etcd to have all of a copy.
func (s *stored) finish(c Copy) (w write) {
	if s.VersionOf != nil {
		return w
	}

	name := markName
	other := partialName
	if len(c.Withheld()) > 0 {
		name, other = other, name
	}
	value, _ := json.Marshal(mark{Version: c.Version(), Floor: &c.Floor}) // Numbers always encode.
	w.conditions = []kvstore.Condition{
		{Key: s.Prefix + markName, Revision: s.markRevision}, {Key: s.Prefix + partialName, Revision: s.partialRevision},
	}
	w.ops = []kvstore.Op{{Kind: kvstore.OpDelete, Key: s.Prefix + other}, {Kind: kvstore.OpPut, Key: s.Prefix + name, Value: value}}
	if s.Summarize != nil {
		w.ops = append(w.ops, s.Summarize(c))
	}

	// If etcd has lost the listed entries since, the floor would delete them everywhere.
	for key, at := range s.slots {
		if at.stampRevision != 0 {
			w.conditions = append(w.conditions, kvstore.Condition{Key: s.Prefix + stampPrefix + key, Revision: at.stampRevision})
			break
		}
	}
	return w
}
