package upgrade

import (
	"encoding/json"
	"maps"
	"strings"

	"github.com/cespare/xxhash/v2"
)

// The keys of a durable set's metadata, relative to its prefix.
const (
	setMark     = "mark"
	stampPrefix = setMark + "/"
)

type mark struct {
	Version int64  `json:"version"`
	Floor   *int64 `json:"floor,omitempty"`
}

type stamp struct {
	Version  int64  `json:"version"`
	Digest   uint64 `json:"digest,omitempty,string"`
	Deleted  bool   `json:"deleted,omitempty"`
	Withheld bool   `json:"withheld,omitempty"`
}

// DurableSet converts the keys of a durable set, which are relative to its prefix.
//
// Before 0.6.0, a set had only its values and a mark without a floor, and was always
// written whole. So the mark's version becomes that of each value, and the floor below
// which every other key counts as deleted. Before 0.5.0, the mark had no version
// either. Such a set is taken as current, and gets the version next, which must be
// above all that the caller knows.
//
// After a rollback, some keys may have stamps from 0.6.0. Those that still describe
// their value are kept.
func DurableSet(keys map[string][]byte, next int64) map[string][]byte {
	var old mark
	value, marked := keys[setMark]
	_ = json.Unmarshal(value, &old) // A damaged mark is one without a version.
	if !marked || old.Floor != nil {
		return keys
	}

	version := old.Version
	if version == 0 {
		version = next
	}

	converted := maps.Clone(keys)
	converted[setMark] = encode(mark{Version: version, Floor: &version})
	for key := range keys {
		path := strings.TrimPrefix(key, stampPrefix)
		if key != setMark && path != "" {
			converted[stampPrefix+path] = encode(stampAt(keys, path, version))
		}
	}
	return converted
}

// stampAt returns the stamp of a path if it matches the value, or else one with version.
func stampAt(keys map[string][]byte, path string, version int64) stamp {
	var has stamp
	_ = json.Unmarshal(keys[stampPrefix+path], &has) // A damaged stamp is like none.

	want := stamp{Version: has.Version}
	switch value, exists := keys[path]; {
	case exists:
		want.Digest = xxhash.Sum64(value)
	case has.Withheld:
		want.Withheld = true
	default:
		want.Deleted = true
	}

	if has.Version <= 0 || has != want {
		want.Version = version
	}
	return want
}
