package caholder

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"causeway/kvstore"
	"causeway/kvstore/durable"
	"causeway/observe/api"
	"causeway/policy"
	"causeway/policy/policyset"
)

// The durable sets in a backup.
const (
	policiesPrefix = policyset.Prefix
	gatewaysPrefix = kvstore.PrivatePrefix + "gateway/objects/"
)

// setRestore collects the outcome of restoring the durable sets.
type setRestore struct {
	*restoreGuard
	done *api.Restored
	// The names of what was deleted after the backup and stays so, and of what was reverted.
	staysDeleted, reverted []string
}

// restoreSets merges the backup's copies like any others, so that later decisions win, even
// those that only a node knows. It reverts those only if the request says so.
func (g *restoreGuard) restoreSets(ctx context.Context, from api.Backup, done *api.Restored) error {
	var entries []kvstore.Entry
	for _, e := range from.Entries {
		if g.inSet(e.Key) {
			entries = append(entries, kvstore.Entry{Key: e.Key, Value: e.Value})
		}
	}
	before, err := g.listSets(ctx)
	if err != nil {
		return err
	}

	r := &setRestore{restoreGuard: g, done: done}
	layouts := []durable.Layout{policyset.Layout(g.Cluster), {Prefix: gatewaysPrefix}}
	if slices.ContainsFunc(entries, declaresNamespace) { // Only without Kubernetes.
		layouts[0].Summarize = func(c durable.Copy) kvstore.Op { return policyset.LocalNamespaces(g.Cluster, c) }
	}
	for _, layout := range layouts {
		if err := r.merge(ctx, layout, layout.Parse(entries)); err != nil {
			return err
		}
	}
	r.addNotes()

	after, err := g.listSets(ctx)
	for _, e := range entries {
		now, exists := after[e.Key]
		switch {
		case exists && !bytes.Equal(now, before[e.Key]):
			done.Written++
		case bytes.Equal(now, e.Value), layouts[0].IsMetadata(e.Key), layouts[1].IsMetadata(e.Key):
			done.Same++
		case exists && g.revealedBy(api.BackupEntry{Key: e.Key, Value: e.Value}) == "":
			done.Other = append(done.Other, e.Key)
		}
	}
	return err
}

func declaresNamespace(e kvstore.Entry) bool {
	return strings.HasPrefix(e.Key, policiesPrefix+policy.KindNamespace+"/")
}

func (g *restoreGuard) listSets(ctx context.Context) (map[string][]byte, error) {
	values := map[string][]byte{}
	for _, prefix := range []string{policiesPrefix, gatewaysPrefix, policy.ExportPrefix(g.Cluster)} {
		entries, err := g.Store.List(ctx, prefix)
		if err != nil {
			return nil, err
		}
		for _, e := range entries {
			values[e.Key] = e.Value
		}
	}
	return values, nil
}

func (r *setRestore) merge(ctx context.Context, layout durable.Layout, saved durable.Copy) error {
	set := durable.New(durable.Config{Layout: layout, Store: r.Store, Now: r.Now})
	set.Restore(saved)
	merged, err := set.Read(ctx)
	if err != nil {
		return err
	}

	reverts := map[string][]byte{}
	values := saved.Values()
	now := merged.Values()
	for _, key := range slices.Sorted(maps.Keys(values)) {
		current, exists := now[key]
		if bytes.Equal(current, values[key]) || r.revealedBy(api.BackupEntry{Key: layout.Prefix + key, Value: values[key]}) != "" {
			continue
		}

		name := strings.Replace(key, "//", "/", 1)
		switch peer, consent := strings.CutPrefix(name, policy.KindConsent+"/"); {
		case consent && !exists && !r.widen:
			r.done.Notes = append(r.done.Notes, fmt.Sprintf("the policies that %s shares are no longer accepted: "+
				"to undo that, run clustermesh policy accept %[1]s, or pass --allow-wider-access", peer))
		case r.overwrite, r.widen && !exists:
			reverts[key] = values[key]
			r.reverted = append(r.reverted, name)
		case merged.Entries[key].Withheld:
			r.done.Notes = append(r.done.Notes, fmt.Sprintf(
				"%s was applied after the backup, and is lost: apply it again, or pass --allow-wider-access to use the backup's", name))
		case !exists:
			r.staysDeleted = append(r.staysDeleted, name)
		}
	}
	return set.Change(ctx, reverts)
}

func (r *setRestore) addNotes() {
	if len(r.staysDeleted) > 0 {
		r.done.Notes = append(r.done.Notes, fmt.Sprintf("these were deleted after the backup, and stay deleted: %.2000s; "+
			"to bring them back, which may allow more traffic, pass --allow-wider-access", strings.Join(r.staysDeleted, ", ")))
	}
	if len(r.reverted) > 0 {
		r.done.Notes = append(r.done.Notes, fmt.Sprintf(
			"reverted what was deleted or changed after the backup, which may allow more traffic: %.2000s",
			strings.Join(r.reverted, ", ")))
	}
}
