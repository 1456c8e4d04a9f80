package objects

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"causeway/agent/api"
	"causeway/agent/statefile"
	"causeway/internal/kv"
	"causeway/internal/kv/versioned"
	"causeway/internal/routing"
)

// The objects include Secrets, so only their names are saved. If etcd and all agents lose
// them together, their rows stay in use, and the next apply would remove those that it lacks.

// maxNamed is the number of lost objects that an error names.
const maxNamed = 20

// saveNames replaces the saved names, if they differ. mu is held.
func (o *Objects) saveNames(ids []routing.ID) {
	slices.SortFunc(ids, func(a, b routing.ID) int { return strings.Compare(a.String(), b.String()) })
	if o.cfg.File == "" || (o.hasSaved && slices.Equal(ids, o.saved)) {
		return
	}
	o.saved, o.hasSaved = ids, true

	data, err := json.Marshal(ids)
	if err == nil {
		err = statefile.Save(o.cfg.File, data)
	}
	if err != nil {
		o.cfg.Log.Warn("the names of the gateway objects are not saved yet", "file", o.cfg.File, "error", err)
	}
}

// lost returns the objects that this node has seen, if etcd has lost them since.
func (o *Objects) lost(ctx context.Context) ([]routing.ID, error) {
	if _, err := o.cfg.Store.Get(ctx, Prefix+versioned.MarkName); !errors.Is(err, kv.ErrNotFound) {
		return nil, err
	}

	var ids []routing.ID
	data, err := os.ReadFile(o.cfg.File)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &ids)
	}
	if err != nil {
		return nil, api.Conflict("etcd has lost the gateway objects, and their list in %s is damaged: %w; "+
			"use another node, or delete that file and apply all objects at once", o.cfg.File, err)
	}
	return ids, nil
}

// checkComplete rejects a set of objects that would replace lost ones without them.
func (o *Objects) checkComplete(ctx context.Context, objects map[routing.ID][]byte) error {
	lost, err := o.lost(ctx)
	if err != nil {
		return err
	}
	lost = slices.DeleteFunc(lost, func(id routing.ID) bool { return objects[id] != nil })
	if len(lost) == 0 {
		return nil
	}

	var names []string
	for _, id := range lost[:min(len(lost), maxNamed)] {
		names = append(names, api.ObjectRef(id).String())
	}
	if len(lost) > maxNamed {
		names = append(names, "more")
	}
	return api.Conflict("etcd has lost the gateway objects, and this file would remove the routes and access controls of %s; "+
		"nothing was changed: restore a backup, apply all objects in one file, or first give up the others "+
		"with \"clustermesh gateway delete\" on this node", strings.Join(names, ", "))
}

// forget lets the next apply do without some of the lost objects.
func (o *Objects) forget(ctx context.Context, lost, ids []routing.ID) (results []api.GatewayObject, err error) {
	left := map[routing.ID]bool{}
	for _, id := range lost {
		left[id] = true
	}
	for _, id := range ids {
		if !left[id] {
			return nil, api.Missing("%s does not exist; nothing was deleted", id)
		}
		delete(left, id)
		results = append(results, api.GatewayObject{ObjectRef: api.ObjectRef(id), Action: "deleted"})
	}
	if len(left) == 0 {
		return results, o.stored.Change(ctx, nil)
	}

	for i := range results {
		results[i].Problems = []string{"etcd has lost the gateway objects, so it stays in use until the others are applied again"}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.saveNames(slices.Collect(maps.Keys(left)))
	return results, nil
}
