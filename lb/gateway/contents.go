package gateway

import (
	"slices"
	"time"

	"causeway/lb/routing"
)

// This file is for callers that put only the Secrets and ConfigMaps that objects refer to.

// isContent reports whether a cell holds a Secret or ConfigMap, or a view of one.
func (c *cell) isContent() bool {
	_, isView := c.key.of.(viewer)
	kind := c.key.id.Kind
	return (kind == routing.KindSecret || kind == kindConfigMap) && (isView || c.key.of == nil)
}

// WantedContents returns the Secrets and ConfigMaps that the changes since its last call refer to.
// Putting one can reveal the next, so call it until it names no new one, and then Flush.
func (t *Translator) WantedContents(now time.Time) (ids []routing.ID) {
	ran := t.settle(&t.cfg, now)
	t.unflushed = append(t.unflushed, ran...)

	for _, task := range ran {
		for _, c := range task.reads {
			if c.isContent() {
				ids = append(ids, c.key.id)
			}
		}
	}

	slices.SortFunc(ids, compareIDs)
	return slices.Compact(ids)
}

// UsedContents returns all Secrets and ConfigMaps that objects referred to at the last Flush.
func (t *Translator) UsedContents() map[routing.ID]bool {
	used := map[routing.ID]bool{}
	for _, c := range t.cells {
		if len(c.readers) > 0 && c.isContent() {
			used[c.key.id] = true
		}
	}
	return used
}
